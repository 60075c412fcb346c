//! Implements a generated service in a way that is quick to compile.

/// Implements the trait of a service by the type's own `async fn`s of the same names.
///
/// `#[async_trait]` gives each method `where` clauses, under which the compiler cannot reuse its proofs that types are
/// `Send`. For a service that holds the whole broker, that takes seconds. Here each future is boxed in a function
/// without such clauses.
#[doc(hidden)]
#[macro_export]
macro_rules! implement_service {
    ($name:ident for $service:ty {
        $(type $stream:ident = $items:ty;)*
        $(fn $call:ident($request:ty) -> $response:ty;)*
    }) => {
        const _: () = {
            use ::std::pin::Pin;
            use ::tonic::{Request, Response, Status};

            type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

            impl $name for $service {
                $(type $stream = $items;)*

                $(fn $call<'a, 'call>(&'a self, request: Request<$request>) -> Answer<'call, $response>
                where
                    'a: 'call,
                    Self: 'call,
                {
                    fn boxed(service: &$service, request: Request<$request>) -> Answer<'_, $response> {
                        Box::pin(<$service>::$call(service, request))
                    }
                    boxed(self, request)
                })*
            }
        };
    };
}
