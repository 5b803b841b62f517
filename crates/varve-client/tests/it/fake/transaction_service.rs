use tonic::{Request, Response, Status};
use varve_api::status::to_status;
use varve_api::v1;
use varve_api::v1::transaction_service_server::TransactionService;

use super::node::Node;

/// A coordinator that only gives out epochs. Records are visible at once, whatever the outcome.
#[tonic::async_trait]
impl TransactionService for Node {
    async fn init_transactional_producer(
        &self,
        request: Request<v1::InitTransactionalProducerRequest>,
    ) -> Result<Response<v1::InitTransactionalProducerResponse>, Status> {
        let mut state = self.shared.state();
        state.next_producer_id += 1;
        let producer = Some(v1::TransactionalProducer {
            transactional_id: request.into_inner().transactional_id,
            producer_id: state.next_producer_id,
            producer_epoch: 0,
        });
        Ok(Response::new(v1::InitTransactionalProducerResponse { producer, ..Default::default() }))
    }

    async fn end_transaction(
        &self,
        request: Request<v1::EndTransactionRequest>,
    ) -> Result<Response<v1::EndTransactionResponse>, Status> {
        let outcome = request.get_ref().outcome();
        let mut producer = request.into_inner().producer.expect("the client sends one");
        let mut state = self.shared.state();
        if let Some(error) = state.end_faults.pop_front() {
            return Err(to_status(error));
        }
        let before = state.outcomes.insert((producer.producer_id, producer.producer_epoch), outcome);
        assert!(before.is_none_or(|before| before == outcome), "a transaction has one outcome");
        producer.producer_epoch += 1;
        Ok(Response::new(v1::EndTransactionResponse { producer: Some(producer) }))
    }
}
