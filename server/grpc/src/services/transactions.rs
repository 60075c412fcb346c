//! The gRPC services `tidelog.v1.Transactions` and `tidelog.peer.v1.Participation`.

use std::sync::Arc;

use tidelog_broker::replicas::Node;
use tidelog_broker::transactions::{TransactionService, calls, outcome, participants};
use tidelog_proto::api::peer::participation_server::Participation;
use tidelog_proto::api::v1::transactions_server::Transactions;
use tidelog_proto::api::{peer, v1};
use tonic::{Request, Response, Status};

use crate::access_layer::access_of;
use crate::status::{respond, status};

#[derive(Clone, Debug)]
pub(crate) struct TransactionsService {
    pub(crate) node: Arc<Node>,
    pub(crate) shared: Arc<TransactionService>,
}

/// Implements the calls from a table of their names and messages. `with` names a further field that a call gets.
macro_rules! transaction_calls {
    (
        { $($call:ident($request:ident) -> $response:ident $(, with $field:ident)?;)* }
        { $($module:ident::$of_peer:ident($asked:ident) -> $answer:ident $(, with $peer_field:ident)?;)* }
    ) => {
        impl Transactions for TransactionsService {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let access = access_of(&self.node.plane.gate, &request);
                respond(calls::$call(&self.node, $(&self.$field,)? access, request.into_inner()).await)
            })*
        }

        impl Participation for TransactionsService {
            $(async fn $of_peer(&self, request: Request<peer::$asked>) -> Result<Response<peer::$answer>, Status> {
                let answer = $module::$of_peer(&self.node, $(&self.$peer_field,)? request.into_inner()).await;
                answer.map(Response::new).map_err(status)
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
    list_open_transactions(ListOpenTransactionsRequest) -> ListOpenTransactionsResponse, with shared;
    end_orphaned_transaction(EndOrphanedTransactionRequest) -> EndOrphanedTransactionResponse, with shared;
} {
    participants::join_transaction(JoinTransactionRequest) -> JoinTransactionResponse;
    participants::check_transaction(CheckTransactionRequest) -> CheckTransactionResponse;
    outcome::apply_outcome(ApplyOutcomeRequest) -> ApplyOutcomeResponse, with shared;
}}
