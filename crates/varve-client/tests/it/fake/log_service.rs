use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use varve_api::status::to_status;
use varve_api::time::duration_from_proto;
use varve_api::v1;
use varve_api::v1::log_service_server::LogService;
use varve_types::{ApiError, Reason};

use super::node::Node;
use crate::faults::ProduceFault;

#[tonic::async_trait]
impl LogService for Node {
    async fn produce(
        &self,
        request: Request<v1::ProduceRequest>,
    ) -> Result<Response<v1::ProduceResponse>, Status> {
        self.shared.count("produce");
        self.check_forward("produce", &request);
        let fault = self.shared.state().produce_faults.pop_front();
        if let Some(ProduceFault::Fail(error)) = fault {
            return Err(to_status(error));
        }
        let first_offset = Some(self.shared.state().partitions[0].next_offset());
        let partition = request.into_inner().partition.unwrap_or(0);
        Ok(Response::new(v1::ProduceResponse { partition, first_offset, ..Default::default() }))
    }

    async fn produce_stream(
        &self,
        request: Request<Streaming<v1::ProduceStreamRequest>>,
    ) -> Result<Response<BoxStream<v1::ProduceStreamResponse>>, Status> {
        self.shared.count("produce_stream");
        self.check_forward("produce_stream", &request);
        let (sender, receiver) = mpsc::channel(64);
        tokio::spawn(self.clone().take_batches(request.into_inner(), sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    /// Waits as long as requested, and returns no records.
    async fn consume(
        &self,
        request: Request<v1::ConsumeRequest>,
    ) -> Result<Response<v1::ConsumeResponse>, Status> {
        self.shared.count("consume");
        self.check_forward("consume", &request);
        let read = request.into_inner();
        let next_offset = self.start_of(&read).map_err(to_status)?;
        if let Some(wait) = read.max_wait.as_ref().and_then(duration_from_proto) {
            tokio::time::sleep(wait).await;
        }
        Ok(Response::new(v1::ConsumeResponse { next_offset, ..Default::default() }))
    }

    async fn consume_stream(
        &self,
        request: Request<v1::ConsumeStreamRequest>,
    ) -> Result<Response<BoxStream<v1::ConsumeStreamResponse>>, Status> {
        self.shared.count("consume_stream");
        self.check_forward("consume_stream", &request);
        self.shared.state().readers.push(self.id);
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(self.clone().send_batches(request.into_inner(), sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn get_tail(
        &self,
        request: Request<v1::GetTailRequest>,
    ) -> Result<Response<v1::GetTailResponse>, Status> {
        self.check_forward("get_tail", &request);
        let v1::GetTailRequest { partition, consistency, .. } = request.into_inner();
        let search = self.shared.state().leader_search;
        if consistency == v1::ReadConsistency::Linearizable as i32 && !search.is_zero() {
            tokio::time::sleep(search).await;
        }
        let state = self.shared.state();
        if partition as usize >= state.partitions.len() {
            return Err(to_status(ApiError::new(Reason::PartitionNotFound, "no such partition")));
        }
        if consistency == v1::ReadConsistency::Linearizable as i32 {
            state.check_leader(self.id, partition).map_err(to_status)?;
        }
        Ok(Response::new(v1::GetTailResponse {
            log_start_offset: state.partitions[partition as usize].log_start,
            high_watermark: state.high_watermark(self.id, partition),
            last_stable_offset: state.high_watermark(self.id, partition),
            stable_records_end: state.high_watermark(self.id, partition),
            ..Default::default()
        }))
    }

    async fn init_producer(
        &self,
        request: Request<v1::InitProducerRequest>,
    ) -> Result<Response<v1::InitProducerResponse>, Status> {
        self.shared.count("init_producer");
        let mut state = self.shared.state();
        if state.producer_id_failures > 0 {
            state.producer_id_failures -= 1;
            return Err(to_status(ApiError::new(Reason::NoLeader, "injected fault")));
        }
        state.next_producer_id += 1;
        let fresh = (state.next_producer_id, -1);
        let name = request.into_inner().name;
        let mut unnamed = fresh;
        let known =
            if name.is_empty() { &mut unnamed } else { state.named_producers.entry(name).or_insert(fresh) };
        known.1 += 1;
        Ok(Response::new(v1::InitProducerResponse { producer_id: known.0, producer_epoch: known.1 }))
    }
}
