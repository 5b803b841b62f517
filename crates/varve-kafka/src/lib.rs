//! The codec of Kafka's wire protocol: requests, responses, headers and error codes.
//!
//! This crate must not depend on sockets, topics, consumer groups or any other crate of Varve.
//!
//! Start reading at `messages.txt`, the table of all messages with their fields and versions. The build script
//! (`build/main.rs`) generates their code from it. `cargo doc -p varve-kafka --open` shows the types and their source.
//!
//! # Use
//!
//! [`RequestHeader::decode`] reads the header of a request. [`ApiKey`] determines the type of the request, which
//! [`Message::decode`] reads. [`Frame::response`] encodes the response as it is sent. There is no enum of all requests:
//! a server selects the type with a `match` over [`ApiKey`], as in this example.
//!
//! ```
//! use bytes::{Buf, Bytes};
//! use varve_kafka::{
//!     ApiKey, DecodeError, ErrorCode, Frame, HeartbeatRequest, HeartbeatResponse, Request, RequestHeader,
//! };
//!
//! /// Answers one request, without its length.
//! fn serve(mut bytes: Bytes) -> Result<Frame, DecodeError> {
//!     let header = RequestHeader::decode(&mut bytes)?;
//!     match header.api() {
//!         Some(ApiKey::Heartbeat) => answer(&header, bytes, heartbeat),
//!         _ => unimplemented!("one line for each API"),
//!     }
//! }
//!
//! fn answer<R: Request>(
//!     header: &RequestHeader,
//!     mut bytes: Bytes,
//!     handle: impl Fn(R) -> R::Response,
//! ) -> Result<Frame, DecodeError> {
//!     let request = R::decode(&mut bytes, header.api_version)?;
//!     Ok(Frame::response(header.correlation_id, header.api_version, &handle(request)))
//! }
//!
//! fn heartbeat(request: HeartbeatRequest) -> HeartbeatResponse {
//!     let error_code = if request.group_id.is_empty() { ErrorCode::INVALID_GROUP_ID } else { ErrorCode::NONE };
//!     HeartbeatResponse { error_code, ..Default::default() }
//! }
//!
//! let header = RequestHeader { api_key: ApiKey::Heartbeat as i16, api_version: 4, ..Default::default() };
//! let mut frame = Frame::request(&header, &HeartbeatRequest::default());
//! let length = frame.get_u32();
//! assert!(serve(frame.copy_to_bytes(length as usize)).is_ok());
//! ```
//!
//! # Untrusted input
//!
//! Decoding never panics, and a length in a message never determines how much memory is allocated. The arrays of one
//! message take at most 32 MiB. The caller limits the length of a request.

mod error_code;
mod frame;
#[allow(missing_docs, reason = "generated code; Kafka's protocol guide describes the fields")]
mod generated {
    use bytes::Bytes;

    use crate::{
        DecodeError, ErrorCode, Message, Request,
        message::Versions,
        primitives::{Decoder, Encoder, Wire},
    };

    include!(concat!(env!("OUT_DIR"), "/messages.rs"));
}
mod message;
mod primitives;

pub use error_code::ErrorCode;
pub use frame::Frame;
pub use generated::*;
pub use message::{Message, Request, RequestHeader, ResponseHeader};
pub use primitives::DecodeError;
