//! Request headers.

/// Whether the server may forward a request that only another one can serve. The default is to forward it, so
/// that clients can use any server.
pub const FORWARD: &str = "varve-forward";

/// The value of [`FORWARD`] for clients that find the right server themselves. They receive its address with
/// `NOT_LEADER`.
pub const FORWARD_NEVER: &str = "never";

/// The id of the cluster that a request is for. A server of another cluster refuses the request with `WRONG_CLUSTER`,
/// or with HTTP status 421 if it is for `/metrics`. Any server accepts requests without this header.
pub const CLUSTER: &str = "varve-cluster";

/// Asks the server to allow nothing but `describe` to a caller that may do everything: a node, or any client of a server
/// without certificates. The value is ignored. It has no effect for other callers, whose rights the policy determines.
pub const DESCRIBE_ONLY: &str = "varve-describe-only";
