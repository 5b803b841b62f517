//! All messages with the functions that the tests need, of this crate and of the crate `kafka-protocol`.

use std::fmt::Debug;

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::{
    messages as reference,
    protocol::{Decodable, Encodable, HeaderVersion, Request as ReferenceRequest, StrBytes},
};
use varve_kafka::{ApiKey, DecodeError, Frame, Message, Request, RequestHeader};

/// A request or response.
pub(crate) struct MessageType {
    /// The name in the table.
    pub(crate) name: String,
    pub(crate) api: ApiKey,
    pub(crate) ours: Codec<DecodeError>,
    pub(crate) reference: Codec<String>,
    /// The newest version that `kafka-protocol` has.
    reference_version_max: i16,
    /// Encodes the default of the message with its length and header. For a response, the argument is the header of its
    /// request.
    pub(crate) frame: fn(&RequestHeader) -> Bytes,
    /// Encodes only the header, with `kafka-protocol`.
    pub(crate) reference_header: fn(&RequestHeader) -> Bytes,
}

impl MessageType {
    /// The versions that both crates have.
    pub(crate) fn common_versions(&self) -> impl Iterator<Item = i16> {
        self.api.versions().filter(|version| *version <= self.reference_version_max)
    }
}

pub(crate) struct Codec<E> {
    /// Decodes a message of one version, and encodes it in another one.
    pub(crate) convert: fn(&Bytes, i16, i16) -> Result<Bytes, E>,
    /// Decodes a message, and returns the names and values of its fields.
    pub(crate) fields: fn(&Bytes, i16) -> Result<String, E>,
}

/// Returns the request and the response of each API, in the order of the table.
pub(crate) fn messages() -> Vec<MessageType> {
    macro_rules! messages {
        ($($request:ident)*) => { [$(request_and_response::<varve_kafka::$request, reference::$request>()),*] };
    }
    let messages = messages! {
        ProduceRequest FetchRequest ListOffsetsRequest MetadataRequest OffsetCommitRequest OffsetFetchRequest
        FindCoordinatorRequest JoinGroupRequest HeartbeatRequest LeaveGroupRequest SyncGroupRequest
        DescribeGroupsRequest ListGroupsRequest SaslHandshakeRequest ApiVersionsRequest CreateTopicsRequest
        DeleteTopicsRequest DeleteRecordsRequest InitProducerIdRequest OffsetForLeaderEpochRequest
        AddPartitionsToTxnRequest AddOffsetsToTxnRequest EndTxnRequest WriteTxnMarkersRequest
        TxnOffsetCommitRequest
        DescribeAclsRequest DescribeConfigsRequest AlterConfigsRequest DescribeLogDirsRequest
        SaslAuthenticateRequest CreatePartitionsRequest DeleteGroupsRequest ElectLeadersRequest
        IncrementalAlterConfigsRequest OffsetDeleteRequest DescribeClientQuotasRequest
        DescribeUserScramCredentialsRequest AlterUserScramCredentialsRequest DescribeClusterRequest
        DescribeProducersRequest DescribeTransactionsRequest ListTransactionsRequest
        ConsumerGroupHeartbeatRequest ConsumerGroupDescribeRequest ListConfigResourcesRequest
        DescribeTopicPartitionsRequest
    };
    assert_eq!(messages.each_ref().map(|[request, _]| request.api), ApiKey::ALL, "no API is missing here");
    messages.into_iter().flatten().collect()
}

fn request_and_response<R, T>() -> [MessageType; 2]
where
    R: Request<Response: Debug> + Debug,
    T: ReferenceRequest<Response: Default + Debug> + Default + Debug,
{
    let request = MessageType {
        name: format!("{:?}Request", R::API),
        api: R::API,
        ours: ours::<R>(),
        reference: reference::<T>(),
        reference_version_max: T::VERSIONS.max,
        frame: |header| bytes(Frame::request(header, &R::default())),
        reference_header: |header| {
            let reference = reference::RequestHeader::default()
                .with_request_api_key(header.api_key)
                .with_request_api_version(header.api_version)
                .with_correlation_id(header.correlation_id)
                .with_client_id(header.client_id.clone().map(StrBytes::from_string));
            encode(&reference, T::header_version(header.api_version)).expect("a valid header")
        },
    };
    let response = MessageType {
        name: format!("{:?}Response", R::API),
        api: R::API,
        ours: ours::<R::Response>(),
        reference: reference::<T::Response>(),
        reference_version_max: <T::Response as kafka_protocol::protocol::Message>::VERSIONS.max,
        frame: |header| {
            bytes(Frame::response(header.correlation_id, header.api_version, &R::Response::default()))
        },
        reference_header: |header| {
            let reference = reference::ResponseHeader::default().with_correlation_id(header.correlation_id);
            encode(&reference, T::Response::header_version(header.api_version)).expect("a valid header")
        },
    };
    [request, response]
}

fn ours<M: Message + Debug>() -> Codec<DecodeError> {
    Codec {
        convert: |message, from, to| {
            let mut frame = Frame::default();
            M::decode(&mut message.clone(), from)?.encode(&mut frame, to);
            Ok(bytes(frame))
        },
        fields: |message, version| M::decode(&mut message.clone(), version).map(|value| fields(&value)),
    }
}

fn reference<M: Encodable + Decodable + Debug>() -> Codec<String> {
    fn decode<M: Decodable>(message: &Bytes, version: i16) -> Result<M, String> {
        M::decode(&mut message.clone(), version).map_err(|error| error.to_string())
    }
    Codec {
        convert: |message, from, to| encode(&decode::<M>(message, from)?, to),
        fields: |message, version| decode::<M>(message, version).map(|value| fields(&value)),
    }
}

/// Encodes a message with `kafka-protocol`.
fn encode(message: &impl Encodable, version: i16) -> Result<Bytes, String> {
    let mut encoded = BytesMut::new();
    message.encode(&mut encoded, version).map_err(|error| error.to_string())?;
    Ok(encoded.freeze())
}

fn bytes(mut frame: Frame) -> Bytes {
    frame.copy_to_bytes(frame.remaining())
}

/// Fields that only exist in versions which Varve does not serve. In all other versions, `kafka-protocol` prints them
/// with these defaults.
const NOT_IN_TABLE: [&str; 11] = [
    " enable_2_pc false",
    " error_code 0 results_by_transaction",
    " high_watermark 9223372036854775807",
    " include_fenced_brokers false",
    " is_fenced false",
    " keep_prepared_txn false",
    " ongoing_txn_producer_epoch -1",
    " ongoing_txn_producer_id -1",
    " timeout_ms 0",
    " topic_id 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0",
    " transactions",
];

/// Reduces the debug output of a message to names and values, because the types of the two crates differ.
fn fields(message: &impl Debug) -> String {
    let text = format!("{message:?}");
    let mut fields = Vec::new();
    let mut rest = text.as_str();
    while let Some(first) = rest.chars().next() {
        let length =
            if first == '"' { literal_length(rest) } else { word_length(rest).max(first.len_utf8()) };
        let (token, after) = rest.split_at(length);
        rest = after;
        match token {
            // A field that the version does not have can be null in one crate, and empty in the other. The tests also
            // compare encoded messages, which distinguish null and empty.
            "None" | "\"\"" | "unknown_tagged_fields" => {}
            "NONE" => fields.push("0".to_owned()),
            "true" | "false" => fields.push(token.to_owned()),
            _ if token.len() == 36 && token.matches('-').count() == 4 => fields.push(uuid(token)),
            _ if first == '"' || first == '-' || first.is_ascii_digit() => fields.push(token.to_owned()),
            // `kafka-protocol` puts an underscore before keywords.
            _ if rest.starts_with(':') => fields.push(token.trim_start_matches('_').to_owned()),
            // Punctuation, or the name of a type.
            _ => {}
        }
    }
    let fields = format!(" {}", fields.join(" "));
    NOT_IN_TABLE.iter().fold(fields, |fields, field| fields.replace(field, ""))
}

fn word_length(text: &str) -> usize {
    text.find(|letter: char| !letter.is_ascii_alphanumeric() && !"_-".contains(letter)).unwrap_or(text.len())
}

/// Returns the length of a string with its quotes.
fn literal_length(text: &str) -> usize {
    let mut escaped = false;
    let end = text[1..].find(|letter| {
        let ends = letter == '"' && !escaped;
        escaped = letter == '\\' && !escaped;
        ends
    });
    end.expect("a string ends") + 2
}

/// Converts `00010203-…` to `0 1 2 3 …`.
fn uuid(text: &str) -> String {
    let digits = text.replace('-', "");
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal").to_string();
    (0..digits.len()).step_by(2).map(byte).collect::<Vec<_>>().join(" ")
}
