//! Comparison with the crate `kafka-protocol`, whose code is generated from Kafka's own definitions.

use bytes::Buf;
use varve_kafka::{ApiKey, RequestHeader, ResponseHeader};

use crate::messages::messages;

/// The names of the fields are compared too: otherwise two fields of the same type could be exchanged.
#[test]
fn messages_are_those_of_kafka() {
    for message in messages() {
        for version in message.common_versions() {
            let context = format!("{} version {version}", message.name);
            for seed in 0..20 {
                let bytes = message.sample(version, seed);
                let fields = (message.reference.fields)(&bytes, version).expect(&context);
                assert_eq!((message.ours.fields)(&bytes, version), Ok(fields), "{context}");
                let encoded = (message.reference.convert)(&bytes, version, version);
                assert_eq!(encoded.as_ref(), Ok(&bytes), "{context}, encoded by kafka-protocol");
                let encoded = (message.ours.convert)(&bytes, version, version);
                assert_eq!(encoded.as_ref(), Ok(&bytes), "{context}");
            }
        }
    }
}

/// A server sets all fields of a response, and the codec selects those of the version.
#[test]
fn messages_can_be_encoded_in_older_versions() {
    for message in messages() {
        let newest = *message.api.versions().end();
        for version in message.common_versions() {
            let context = format!("{} version {version}", message.name);
            for seed in 0..20 {
                let bytes = message.sample(newest, seed);
                let converted = (message.ours.convert)(&bytes, newest, version).expect(&context);
                let fields = (message.reference.fields)(&converted, version).expect(&context);
                assert_eq!((message.ours.fields)(&converted, version), Ok(fields), "{context}");
                let encoded = (message.reference.convert)(&converted, version, version);
                assert_eq!(encoded, Ok(converted), "{context}, encoded by kafka-protocol");
            }
        }
    }
}

#[test]
fn headers_are_those_of_kafka() {
    for message in messages() {
        for api_version in message.api.versions() {
            let context = format!("{} version {api_version}", message.name);
            for client_id in [None, Some("client".to_owned())] {
                let api_key = message.api as i16;
                let header = RequestHeader { api_key, api_version, correlation_id: 0x0102_0304, client_id };
                let mut frame = (message.frame)(&header);
                assert_eq!(frame.get_u32() as usize, frame.len(), "{context}");
                let expected = (message.reference_header)(&header);
                assert_eq!(frame.slice(..expected.len()), expected, "{context}");

                let body = frame.slice(expected.len()..);
                if message.name.ends_with("Request") {
                    assert_eq!(RequestHeader::decode(&mut frame), Ok(header), "{context}");
                } else {
                    let decoded = ResponseHeader::decode(&mut frame, message.api, api_version);
                    let correlation_id = header.correlation_id;
                    assert_eq!(decoded, Ok(ResponseHeader { correlation_id }), "{context}");
                }
                assert_eq!(frame, body, "{context}");
                assert_eq!((message.ours.convert)(&body, api_version, api_version), Ok(body), "{context}");
            }
        }
    }
}

/// A server must answer `ApiVersions` even if it does not know the version.
#[test]
fn header_of_an_unknown_version_is_decoded() {
    let header =
        RequestHeader { api_key: ApiKey::ApiVersions as i16, api_version: 100, ..Default::default() };
    let message = messages().into_iter().find(|message| message.api == ApiKey::ApiVersions).expect("known");
    let mut bytes = (message.reference_header)(&header);
    assert_eq!(RequestHeader::decode(&mut bytes), Ok(header));
    assert!(bytes.is_empty());
}
