//! Varve's gRPC protocol: the protos, the code generated from them, and the mapping of errors to a gRPC status.
//!
//! This crate only depends on `varve-types`. Start reading at `proto/varve/v1/log.proto`.
//!
//! - [`v1`]: `varve.v1`, the services for Varve's clients.
//! - [`log_v1`]: `log.v1`, the service of the book *Distributed Services with Go*.
//! - [`Rpc`]: the RPC that a request of `varve.v1` belongs to, so that one function can send all of them.
//! - [`FILE_DESCRIPTOR_SET`]: the descriptors of both, for server reflection.
//! - [`status`]: conversion between errors and gRPC statuses.
//!
//! The generated code is checked in (`src/generated`), so that builds need no protobuf compiler. After a
//! change of a proto, regenerate it with `VARVE_GENERATE=1 cargo test -p varve-api generated`. Without the
//! variable, that test compares the code.

mod body;
pub mod headers;
pub mod limits;
pub mod status;
pub mod time;

pub use body::with_end_callback;
pub use prost;
pub use prost_types;
pub use tonic_prost::ProstCodec;

/// The request of an RPC of `varve.v1` with one request and one response. The implementations are generated.
pub trait Rpc: prost::Message + Clone + 'static {
    /// `/package.Service/Method`.
    const PATH: &'static str;
    /// Whether a client may send the request again if the answer was lost: the RPC has an `idempotency_level`.
    const IS_IDEMPOTENT: bool;
    /// The answer.
    type Response: prost::Message + Default + 'static;
}

include!("generated/rpcs.rs");

/// `varve.v1`: messages, clients and servers, generated from `proto/varve/v1`.
///
/// Fields of type `bytes` are [`bytes::Bytes`]: decoding does not copy them out of the message.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated code; the protos carry the documentation"
)]
pub mod v1 {
    include!("generated/varve.v1.rs");
}

/// Without the password.
impl std::fmt::Debug for v1::CreateUserRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, password: _, replace } = self;
        f.debug_struct("CreateUserRequest")
            .field("name", name)
            .field("replace", replace)
            .finish_non_exhaustive()
    }
}

/// `log.v1`: messages, clients and servers, generated from `proto/log/v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated code; the protos carry the documentation"
)]
pub mod log_v1 {
    include!("generated/log.v1.rs");
}

/// The compiled protos with their comments, as an encoded `google.protobuf.FileDescriptorSet`.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptors.bin");

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_types::FileDescriptorSet;

    #[test]
    fn passwords_are_not_printed() {
        let name = "alice".to_owned();
        let password = "hidden".to_owned();
        let printed = format!("{:?}", super::v1::CreateUserRequest { name, password, replace: true });
        assert!(printed.contains("alice") && !printed.contains("hidden"), "{printed}");
    }

    #[test]
    fn descriptors_name_every_service() {
        let set = FileDescriptorSet::decode(super::FILE_DESCRIPTOR_SET).expect("the file was generated");
        let services = set.file.iter().flat_map(|file| {
            let names = file.service.iter().map(|service| service.name());
            names.map(|name| format!("{}.{name}", file.package()))
        });
        let mut services: Vec<String> = services.collect();
        services.sort();
        assert_eq!(
            services,
            [
                "log.v1.Log",
                "varve.v1.BackupService",
                "varve.v1.ClusterService",
                "varve.v1.DebugService",
                "varve.v1.GroupService",
                "varve.v1.LogService",
                "varve.v1.TransactionService"
            ]
        );
    }
}
