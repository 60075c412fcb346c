//! The gRPC services `tidelog.v1.Transactions` and `tidelog.peer.v1.Participation`.

use std::sync::Arc;

use tidelog_broker::replicas::Node;
use tidelog_broker::transactions::{calls, outcome, participants};
use tidelog_proto::api::peer::participation_server::Participation;
use tidelog_proto::api::v1::transactions_server::Transactions;
use tidelog_proto::api::{peer, v1};
use tonic::{Request, Response, Status};

use crate::access_layer::access_of;
use crate::status::{respond, status};

#[derive(Debug)]
pub(crate) struct TransactionsService(pub(crate) Arc<Node>);

/// Implements the calls from a table of their names and messages.
macro_rules! transaction_calls {
    (
        { $($call:ident($request:ident) -> $response:ident;)* }
        { $($module:ident::$of_peer:ident($asked:ident) -> $answer:ident;)* }
    ) => {
        #[tonic::async_trait]
        impl Transactions for TransactionsService {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                respond(calls::$call(&self.0, access_of(&self.0.plane.gate, &request), request.into_inner()).await)
            })*
        }

        #[tonic::async_trait]
        impl Participation for TransactionsService {
            $(async fn $of_peer(&self, request: Request<peer::$asked>) -> Result<Response<peer::$answer>, Status> {
                $module::$of_peer(&self.0, request.into_inner()).await.map(Response::new).map_err(status)
            })*
        }
    };
}

transaction_calls! {{
    init_transactions(InitTransactionsRequest) -> InitTransactionsResponse;
    send_offsets(SendOffsetsRequest) -> SendOffsetsResponse;
    end_transaction(EndTransactionRequest) -> EndTransactionResponse;
    list_transactions(ListTransactionsRequest) -> ListTransactionsResponse;
    abort_transaction(AbortTransactionRequest) -> AbortTransactionResponse;
    delete_transactional_id(DeleteTransactionalIdRequest) -> DeleteTransactionalIdResponse;
    list_open_transactions(ListOpenTransactionsRequest) -> ListOpenTransactionsResponse;
    end_orphaned_transaction(EndOrphanedTransactionRequest) -> EndOrphanedTransactionResponse;
} {
    participants::join_transaction(JoinTransactionRequest) -> JoinTransactionResponse;
    participants::check_transaction(CheckTransactionRequest) -> CheckTransactionResponse;
    outcome::apply_outcome(ApplyOutcomeRequest) -> ApplyOutcomeResponse;
}}
