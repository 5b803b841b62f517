//! `BackupService` of the fake cluster.

use futures::{StreamExt, stream};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};
use varve_api::status::to_status;
use varve_api::v1;
use varve_api::v1::backup_service_server::BackupService;
use varve_types::{ApiError, Reason};

use super::node::Node;

#[tonic::async_trait]
impl BackupService for Node {
    /// Reports progress. Then the store `down` fails, the first backup hangs, and later ones succeed.
    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<BoxStream<v1::CreateBackupResponse>>, Status> {
        let mut state = self.shared.state();
        state.backup_servers.push(self.id);
        let progress = Some(v1::BackupProgress { bytes_done: 1, ..Default::default() });
        let result = Some(v1::CreatedBackup { uploaded_bytes: 2, ..Default::default() });
        let last = if request.get_ref().store == "down" {
            stream::iter([Err(store_unavailable())]).boxed()
        } else if state.backup_servers.len() == 1 {
            stream::pending().boxed()
        } else {
            stream::iter([Ok(v1::CreateBackupResponse { progress: None, result })]).boxed()
        };
        let first = stream::iter([Ok(v1::CreateBackupResponse { progress, result: None })]);
        Ok(Response::new(first.chain(last).boxed()))
    }

    async fn list_backups(
        &self,
        _: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        self.shared.state().backup_servers.push(self.id);
        Err(store_unavailable())
    }
}

fn store_unavailable() -> Status {
    to_status(ApiError::new(Reason::StoreUnavailable, "the store does not answer"))
}
