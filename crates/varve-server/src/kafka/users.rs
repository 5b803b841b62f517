//! Requests that describe and change users with passwords (KIP-554).

use std::collections::BTreeMap;

use varve_authz::{Action, Object};
use varve_broker::error::invalid;
use varve_broker::users::SaltedPassword;
use varve_controller::ScramMechanism;
use varve_kafka::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult, ErrorCode, ScramCredentialUpsertion,
};
use varve_tls::cert::CommonName;
use varve_types::{ApiError, Reason};

use super::error::KafkaError;
use super::{Call, ITEMS_MAX, int32, serve_items, unique, unsigned};

/// The mechanisms, with the numbers that Kafka gives to them.
const MECHANISMS: [(i8, ScramMechanism); 2] = [(1, ScramMechanism::Sha256), (2, ScramMechanism::Sha512)];

/// The number of a mechanism, and the new password for it. `None` removes the password.
type Change = (i8, Option<SaltedPassword>);

pub(super) async fn describe_credentials(
    call: Call,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let authorized = call.ctx.authorize_object(Action::Admin, Object::Cluster).await;
    let all = match authorized.and_then(|()| call.broker().users.list(&call.ctx)) {
        Ok(all) => all,
        Err(error) => {
            let (error_code, error_message) = call.code_and_message(Err(error.into()));
            return DescribeUserScramCredentialsResponse { error_code, error_message, ..Default::default() };
        }
    };
    let names = match request.users {
        Some(users) if !users.is_empty() => users.into_iter().map(|user| user.name).collect(),
        _ => all.into_iter().map(|(name, _)| name).collect(),
    };
    let describe = |(user, is_unique): (String, Result<(), KafkaError>)| {
        let found = is_unique.map_err(duplicate).and_then(|()| credentials(&call, &user));
        let credential_infos = found.as_ref().cloned().unwrap_or_default();
        let (error_code, error_message) = call.code_and_message(found.map(drop));
        DescribeUserScramCredentialsResult { user, error_code, error_message, credential_infos }
    };
    let results = unique(names, "user", String::clone).into_iter().map(describe).collect();
    DescribeUserScramCredentialsResponse { results, ..Default::default() }
}

fn credentials(call: &Call, user: &str) -> Result<Vec<CredentialInfo>, KafkaError> {
    let credential = |(number, mechanism)| {
        let iterations = call.broker().users.iterations(user, mechanism)?;
        Some(CredentialInfo { mechanism: number, iterations: int32(iterations) })
    };
    let credentials: Vec<CredentialInfo> = MECHANISMS.into_iter().filter_map(credential).collect();
    if credentials.is_empty() {
        return Err(ApiError::new(Reason::UserNotFound, "this user does not exist").into());
    }
    Ok(credentials)
}

/// These requests have a code of their own for repeated items.
fn duplicate(error: KafkaError) -> KafkaError {
    KafkaError { code: ErrorCode::DUPLICATE_RESOURCE, ..error }
}

pub(super) async fn alter_credentials(
    call: Call,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deletions = request.deletions.into_iter().map(|deletion| (deletion.name, (deletion.mechanism, None)));
    let upsertions = request.upsertions.into_iter().map(|upsertion| {
        let ScramCredentialUpsertion { name, mechanism, iterations, salt, salted_password } = upsertion;
        let iterations = unsigned(iterations).unwrap_or_default();
        (name, (mechanism, Some(SaltedPassword { iterations, salt, salted_password })))
    });
    let mut by_user = BTreeMap::<String, Vec<Change>>::new();
    for (user, change) in deletions.chain(upsertions) {
        if by_user.len() < ITEMS_MAX || by_user.contains_key(&user) {
            by_user.entry(user).or_default().push(change);
        }
    }
    let call = &call;
    let alter = |(user, changes): (String, Vec<Change>)| async move {
        let (error_code, error_message) = call.code_and_message(alter_user(call, &user, changes).await);
        AlterUserScramCredentialsResult { user, error_code, error_message }
    };
    let results = serve_items(by_user.into_iter().collect(), alter).await;
    AlterUserScramCredentialsResponse { results, ..Default::default() }
}

/// Makes all changes of a user, or none.
async fn alter_user(call: &Call, user: &str, changes: Vec<Change>) -> Result<(), KafkaError> {
    call.ctx.authorize_object(Action::Admin, Object::Cluster).await?;
    let mut passwords = BTreeMap::new();
    for ((number, password), is_unique) in unique(changes, "mechanism of a user", |(number, _)| *number) {
        is_unique.map_err(duplicate)?;
        let Some((_, mechanism)) = MECHANISMS.into_iter().find(|(known, _)| *known == number) else {
            let message = "use the mechanism SCRAM-SHA-256 or SCRAM-SHA-512";
            return Err(KafkaError::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, message));
        };
        passwords.insert(mechanism, password);
    }
    let changed = async {
        // The policy treats users like the subjects of certificates, so both need a valid common name.
        let name = CommonName::new(user).map_err(|error| invalid("name", error))?;
        call.broker().users.set_salted_passwords(&call.ctx, name.as_str(), passwords).await
    };
    changed.await.map_err(|error| match error.reason {
        Reason::InvalidRequest => KafkaError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, error.message),
        _ => error.into(),
    })
}
