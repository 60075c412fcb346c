//! Writes tonic's client and server of a gRPC service, and adds a `Method` constant for each unary method.

use std::cell::RefCell;
use std::rc::Rc;

use prost_build::{Method, Service, ServiceGenerator};

use crate::calls::has_default_handlers;

/// The last import in the module of a client. The constants follow it.
const CLIENT_IMPORT: &str = "use tonic::codegen::http::Uri;";

/// The generator of the stubs. `prost_build` formats its output.
#[derive(Clone, Default)]
pub(crate) struct Stubs {
    /// The services so far. Shared, because `prost_build` takes the generator and does not return it.
    pub(crate) services: Rc<RefCell<Vec<Service>>>,
}

impl ServiceGenerator for Stubs {
    fn generate(&mut self, service: Service, code: &mut String) {
        let unary = service.methods.iter().filter(|method| !method.client_streaming && !method.server_streaming);
        let constants: String = unary.map(|method| constant(&service, method)).collect();
        self.services.borrow_mut().push(service.clone());
        let mut tonic = tonic_prost_build::configure()
            .build_transport(false)
            .generate_default_stubs(has_default_handlers(&service))
            .codec_path("crate::api::grpc::codec::BytesCodec")
            .client_mod_attribute(".", r#"#[cfg(feature = "client")]"#)
            .server_mod_attribute(".", r#"#[cfg(feature = "server")]"#)
            .service_generator();
        let mut stubs = String::new();
        tonic.generate(service, &mut stubs);
        tonic.finalize(&mut stubs);
        let (head, rest) = stubs.split_once(CLIENT_IMPORT).expect("tonic's client imports `Uri`");
        code.extend([head, CLIENT_IMPORT, "\nuse crate::api::grpc::Method;\n", &constants, rest]);
    }
}

fn constant(service: &Service, method: &Method) -> String {
    let Method { name, proto_name, input_type, output_type, .. } = method;
    let name = name.to_uppercase();
    let path = format!("/{}.{}/{proto_name}", service.package, service.proto_name);
    format!(
        "/// The method `{proto_name}`.
        pub const {name}: Method<super::{input_type}, super::{output_type}> = Method::new({path:?});\n"
    )
}
