//! The server's side of SCRAM (RFC 5802, RFC 7677), without I/O.
//!
//! The client sends its name, and gets the salt of its password. It then proves that it knows the password, and the
//! server proves that it knows the verifier. The password is never sent.

use std::fmt;
use std::num::NonZeroU32;

use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use subtle::ConstantTimeEq;
use varve_controller::ScramMechanism;
use varve_types::ApiError;

use crate::error::invalid;

/// Iterations of PBKDF2 for new passwords. Kafka's clients accept no fewer.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("it is not 0");

/// Most iterations that a client can choose, as in Kafka. The server computes them for each login with PLAIN.
const ITERATIONS_MAX: NonZeroU32 = NonZeroU32::new(16_384).expect("it is not 0");

/// Longest salt that a client can choose, in bytes.
const SALT_BYTES_MAX: usize = 64;

/// Bytes of the salt of a verifier for an unknown name: as many as in the salt of a user.
const SALT_BYTES: usize = super::RANDOM_BYTES;

const MISMATCH: &str = "the last message does not match the first";

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScramHash {
    Sha256,
    Sha512,
}

impl ScramHash {
    /// The name of the mechanism.
    pub(crate) fn mechanism(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    fn hmac(self, key: &[u8], message: &[u8]) -> hmac::Tag {
        let algorithm = match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), message)
    }

    fn digest(self, message: &[u8]) -> digest::Digest {
        digest::digest(self.digest_algorithm(), message)
    }

    fn digest_algorithm(self) -> &'static digest::Algorithm {
        match self {
            Self::Sha256 => &digest::SHA256,
            Self::Sha512 => &digest::SHA512,
        }
    }

    /// `SaltedPassword` of the RFC: the result of PBKDF2, as long as a hash. It takes milliseconds.
    fn salted_password(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.digest_algorithm().output_len()];
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }
}

impl From<ScramMechanism> for ScramHash {
    fn from(mechanism: ScramMechanism) -> Self {
        match mechanism {
            ScramMechanism::Sha256 => Self::Sha256,
            ScramMechanism::Sha512 => Self::Sha512,
        }
    }
}

/// A password that a client has hashed with PBKDF2. It is enough to log in, and therefore has no `Debug`.
#[allow(missing_debug_implementations, reason = "it is a secret")]
pub struct SaltedPassword {
    /// The iterations of PBKDF2.
    pub iterations: u32,
    /// The salt.
    pub salt: Bytes,
    /// `SaltedPassword` of RFC 5802.
    pub salted_password: Bytes,
}

/// What the server stores for a password: enough to verify it, but not to log in. `Debug` hides it, because an attacker
/// could use it to try passwords offline.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Verifier {
    hash: ScramHash,
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Verifier {
    /// The verifier of a new password. It takes milliseconds.
    pub(crate) fn of_password(hash: ScramHash, password: &str, salt: &[u8]) -> Self {
        Self::new(hash, ITERATIONS, salt, &hash.salted_password(password, salt, ITERATIONS))
    }

    /// The verifier of a password that a client has hashed.
    ///
    /// # Errors
    /// If a parameter is not allowed.
    pub(crate) fn of_salted_password(hash: ScramHash, password: &SaltedPassword) -> Result<Self, ApiError> {
        let SaltedPassword { iterations, salt, salted_password } = password;
        let iterations = NonZeroU32::new(*iterations);
        let Some(iterations) = iterations.filter(|count| (ITERATIONS..=ITERATIONS_MAX).contains(count))
        else {
            return Err(invalid("iterations", format!("use {ITERATIONS} to {ITERATIONS_MAX}")));
        };
        if !(1..=SALT_BYTES_MAX).contains(&salt.len()) {
            return Err(invalid("salt", format!("use 1 to {SALT_BYTES_MAX} bytes")));
        }
        if salted_password.len() != hash.digest_algorithm().output_len() {
            return Err(invalid("salted_password", format!("it is not a hash of {}", hash.mechanism())));
        }
        Ok(Self::new(hash, iterations, salt, salted_password))
    }

    fn new(hash: ScramHash, iterations: NonZeroU32, salt: &[u8], salted: &[u8]) -> Self {
        let client_key = hash.hmac(salted, b"Client Key");
        Self {
            hash,
            iterations,
            salt: salt.to_vec(),
            stored_key: hash.digest(client_key.as_ref()).as_ref().to_vec(),
            server_key: hash.hmac(salted, b"Server Key").as_ref().to_vec(),
        }
    }

    /// A verifier for an unknown user name. It is the same each time, and no password matches it. Without the secret it
    /// looks like that of a user.
    pub(crate) fn decoy(hash: ScramHash, secret: &str, name: &str) -> Self {
        let derive = |purpose: &str| {
            // Without the mechanism: a user has the same salt for both, and clients can compare them.
            let message = [purpose, name].join("\0");
            ScramHash::Sha512.hmac(secret.as_bytes(), message.as_bytes())
        };
        let key_bytes = hash.digest_algorithm().output_len();
        Self {
            hash,
            iterations: ITERATIONS,
            salt: derive("salt").as_ref()[..SALT_BYTES].to_vec(),
            stored_key: derive("stored key").as_ref()[..key_bytes].to_vec(),
            server_key: derive("server key").as_ref()[..key_bytes].to_vec(),
        }
    }

    /// Parses the text form; `None` if it is invalid.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (mechanism, rest) = text.split_once('$')?;
        let hash = [ScramHash::Sha256, ScramHash::Sha512];
        let hash = hash.into_iter().find(|hash| hash.mechanism() == mechanism)?;
        let (salting, keys) = rest.split_once('$')?;
        let (iterations, salt) = salting.split_once(':')?;
        let (stored_key, server_key) = keys.split_once(':')?;
        let key = |text| {
            let key = BASE64.decode(text).ok()?;
            (key.len() == hash.digest_algorithm().output_len()).then_some(key)
        };
        Some(Self {
            hash,
            iterations: iterations.parse().ok()?,
            salt: BASE64.decode(salt).ok()?,
            stored_key: key(stored_key)?,
            server_key: key(server_key)?,
        })
    }

    /// The text form, which is that of PostgreSQL: `SCRAM-SHA-256$4096:SALT$STORED_KEY:SERVER_KEY`.
    pub(crate) fn to_text(&self) -> String {
        let mechanism = self.hash.mechanism();
        let iterations = self.iterations;
        let [salt, stored_key, server_key] =
            [&self.salt, &self.stored_key, &self.server_key].map(|bytes| BASE64.encode(bytes));
        format!("{mechanism}${iterations}:{salt}${stored_key}:{server_key}")
    }

    /// The iterations of PBKDF2.
    pub(crate) fn iterations(&self) -> u32 {
        self.iterations.get()
    }

    /// Checks a password. It takes milliseconds.
    pub(crate) fn is_password(&self, password: &str) -> bool {
        let salted = self.hash.salted_password(password, &self.salt, self.iterations);
        self.is_client_key(self.hash.hmac(&salted, b"Client Key").as_ref())
    }

    fn is_client_key(&self, client_key: &[u8]) -> bool {
        self.hash.digest(client_key).as_ref().ct_eq(&self.stored_key).into()
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").field("hash", &self.hash).finish_non_exhaustive()
    }
}

/// Why an exchange ended without a proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScramError {
    /// The client does not follow the protocol, or uses an unsupported extension.
    Message(&'static str),
    /// The client does not know the password.
    WrongPassword,
}

/// The client's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientFirst {
    /// The name of the user.
    pub(crate) name: String,
    /// `gs2-header` of the RFC: the channel binding, and the authorization identity.
    gs2_header: String,
    /// `client-first-message-bare` of the RFC: the message without that header.
    bare: String,
    nonce: String,
}

impl ClientFirst {
    /// Parses the message.
    ///
    /// # Errors
    /// A description of the invalid or unsupported part.
    pub(crate) fn parse(message: &[u8]) -> Result<Self, &'static str> {
        let malformed = "the first message is malformed";
        let text = std::str::from_utf8(message).map_err(|_| malformed)?;
        let (binding, rest) = text.split_once(',').ok_or(malformed)?;
        match binding {
            "n" | "y" => {}
            _ if binding.starts_with("p=") => return Err("channel binding is not supported"),
            _ => return Err(malformed),
        }
        let (authzid, bare) = rest.split_once(',').ok_or(malformed)?;
        let mut attributes = bare.split(',');
        let name =
            attributes.next().and_then(|name| decode_name(name.strip_prefix("n=")?)).ok_or(malformed)?;
        let nonce = attributes.next().and_then(|nonce| nonce.strip_prefix("r=")).ok_or(malformed)?;
        if nonce.is_empty() || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(malformed);
        }
        if attributes.any(|extension| extension == "tokenauth=true") {
            return Err("delegation tokens are not supported");
        }
        let is_own_identity =
            authzid.is_empty() || authzid.strip_prefix("a=").and_then(decode_name).as_ref() == Some(&name);
        if !is_own_identity {
            return Err("a user cannot act as another one");
        }
        let gs2_header = text[..text.len() - bare.len()].to_owned();
        Ok(Self { name, gs2_header, bare: bare.to_owned(), nonce: nonce.to_owned() })
    }
}

/// An exchange that waits for the client's proof.
#[derive(Clone, Debug)]
pub(crate) struct ScramExchange {
    verifier: Verifier,
    gs2_header: String,
    nonce: String,
    /// The beginning of `AuthMessage` of the RFC, which the proofs of both sides cover: the first messages of the
    /// client and the server.
    auth_message: String,
}

impl ScramExchange {
    /// Answers the client's first message. The nonce must be new for each exchange.
    pub(crate) fn start(first: ClientFirst, verifier: Verifier, nonce: &[u8]) -> (Self, String) {
        let nonce = format!("{}{}", first.nonce, BASE64.encode(nonce));
        let answer = format!("r={nonce},s={},i={}", BASE64.encode(&verifier.salt), verifier.iterations);
        let auth_message = format!("{},{answer}", first.bare);
        (Self { verifier, gs2_header: first.gs2_header, nonce, auth_message }, answer)
    }

    /// Checks the client's proof. Returns the last message, which proves to the client that the server knows the
    /// verifier.
    pub(crate) fn finish(self, message: &[u8]) -> Result<String, ScramError> {
        let malformed = ScramError::Message("the last message is malformed");
        let text = std::str::from_utf8(message).map_err(|_| malformed)?;
        let (without_proof, proof) = text.rsplit_once(",p=").ok_or(malformed)?;
        let mut attributes = without_proof.split(',');
        let binding = attributes.next().and_then(|binding| binding.strip_prefix("c=")).ok_or(malformed)?;
        let nonce = attributes.next().and_then(|nonce| nonce.strip_prefix("r=")).ok_or(malformed)?;
        // librdkafka before 2.6.1 repeats the client's part of the nonce.
        let repeated = nonce.strip_suffix(&*self.nonce).ok_or(ScramError::Message(MISMATCH))?;
        if binding != BASE64.encode(&self.gs2_header) || !self.nonce.starts_with(repeated) {
            return Err(ScramError::Message(MISMATCH));
        }
        let Verifier { hash, stored_key, server_key, .. } = &self.verifier;
        let auth_message = format!("{},{without_proof}", self.auth_message);
        let signature = hash.hmac(stored_key, auth_message.as_bytes());
        let proof =
            BASE64.decode(proof).ok().filter(|proof| proof.len() == stored_key.len()).ok_or(malformed)?;
        let client_key: Vec<u8> = proof.iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        if !self.verifier.is_client_key(&client_key) {
            return Err(ScramError::WrongPassword);
        }
        Ok(format!("v={}", BASE64.encode(hash.hmac(server_key, auth_message.as_bytes()))))
    }
}

/// Decodes a name, in which `=2C` stands for a comma and `=3D` for an equals sign.
fn decode_name(encoded: &str) -> Option<String> {
    let mut parts = encoded.split('=');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        match part.split_at_checked(2)? {
            ("2C", rest) => name.extend([",", rest]),
            ("3D", rest) => name.extend(["=", rest]),
            _ => return None,
        }
    }
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    const SIGNATURE: &str = "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    fn verifier(hash: ScramHash) -> Verifier {
        Verifier::of_password(hash, "pencil", &BASE64.decode(SALT).unwrap())
    }

    fn parse(message: &str) -> Result<ClientFirst, &'static str> {
        ClientFirst::parse(message.as_bytes())
    }

    /// An exchange with the client's proof for this password.
    fn log_in(verifier: Verifier, first: &str, password: &str) -> Result<String, ScramError> {
        log_in_with_prefix(verifier, first, password, "")
    }

    /// The same for a client that writes a prefix before the nonce in its last message.
    fn log_in_with_prefix(
        verifier: Verifier,
        first: &str,
        password: &str,
        prefix: &str,
    ) -> Result<String, ScramError> {
        let hash = verifier.hash;
        let first = parse(first).unwrap();
        let header = BASE64.encode(&first.gs2_header);
        let bare = first.bare.clone();
        let (exchange, answer) = ScramExchange::start(first, verifier, b"new");
        let fields: Vec<&str> = answer.split(',').map(|field| &field[2..]).collect();
        let salt = BASE64.decode(fields[1]).unwrap();
        let salted = hash.salted_password(password, &salt, fields[2].parse().unwrap());
        let client_key = hash.hmac(&salted, b"Client Key");
        let signed = format!("c={header},r={prefix}{}", fields[0]);
        let messages = format!("{bare},{answer},{signed}");
        let signature = hash.hmac(hash.digest(client_key.as_ref()).as_ref(), messages.as_bytes());
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let last = exchange.finish(format!("{signed},p={}", BASE64.encode(proof)).as_bytes())?;
        let server_key = hash.hmac(&salted, b"Server Key");
        let expected = hash.hmac(server_key.as_ref(), messages.as_bytes());
        assert_eq!(last, format!("v={}", BASE64.encode(expected)), "the client knows the server by it");
        Ok(last)
    }

    #[test]
    fn the_example_of_the_rfc_succeeds() {
        let first = parse(FIRST).unwrap();
        assert_eq!(first.name, "user");
        // The nonce of the example is not Base64, which the server otherwise uses.
        let nonce = format!("{}{SERVER_NONCE}", first.nonce);
        let answer = format!("r={nonce},s={SALT},i=4096");
        let verifier = verifier(ScramHash::Sha256);
        let gs2_header = first.gs2_header;
        let auth_message = format!("{},{answer}", first.bare);
        let exchange = ScramExchange { verifier, gs2_header, nonce, auth_message };
        let last = format!("c=biws,r={},p={PROOF}", exchange.nonce);
        assert_eq!(exchange.clone().finish(last.as_bytes()), Ok(format!("v={SIGNATURE}")));
        let wrong = last.replace("p=d", "p=e");
        assert_eq!(exchange.clone().finish(wrong.as_bytes()), Err(ScramError::WrongPassword));
        for malformed in
            ["", "c=biws", &last[..last.len() - 4], &last.replace("biws", "eSws"), "c=biws,r=x,p=AA=="]
        {
            let refused = exchange.clone().finish(malformed.as_bytes());
            assert!(matches!(refused, Err(ScramError::Message(_))), "{malformed}: {refused:?}");
        }
    }

    #[test]
    fn only_the_password_logs_in() {
        for hash in [ScramHash::Sha256, ScramHash::Sha512] {
            for first in [FIRST, "y,,n=user,r=abc", "n,a=user,n=user,r=abc,extension=1"] {
                log_in(verifier(hash), first, "pencil").unwrap();
            }
            assert_eq!(log_in(verifier(hash), FIRST, "pen"), Err(ScramError::WrongPassword));
            let decoy = Verifier::decoy(hash, "secret", "user");
            assert_eq!(log_in(decoy, FIRST, "pencil"), Err(ScramError::WrongPassword));
            assert!(verifier(hash).is_password("pencil") && !verifier(hash).is_password("pencils"));
        }
    }

    #[test]
    fn older_versions_of_librdkafka_log_in() {
        let log_in =
            |prefix| log_in_with_prefix(verifier(ScramHash::Sha512), "n,,n=user,r=abc", "pencil", prefix);
        log_in("abc").unwrap();
        assert_eq!(log_in("abd"), Err(ScramError::Message(MISMATCH)));
    }

    #[test]
    fn verifiers_round_trip_as_text() {
        for hash in [ScramHash::Sha256, ScramHash::Sha512] {
            let verifier = verifier(hash);
            assert_eq!(Verifier::parse(&verifier.to_text()), Some(verifier));
        }
        // The keys of RFC 7677's example, as PostgreSQL stores them.
        let text = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";
        assert_eq!(verifier(ScramHash::Sha256).to_text(), text);
        for invalid in ["", "SCRAM-SHA-1$1:a$b:c", &text.replace("4096", "0"), &text[..text.len() - 4]] {
            assert_eq!(Verifier::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn unknown_names_look_like_users() {
        let start = |verifier| ScramExchange::start(parse(FIRST).unwrap(), verifier, b"new").1;
        let decoy = |secret, name| start(Verifier::decoy(ScramHash::Sha256, secret, name));
        let user = start(Verifier::of_password(ScramHash::Sha256, "x", &[7; SALT_BYTES]));
        assert_eq!(decoy("secret", "a").len(), user.len());
        assert_eq!(decoy("secret", "a"), decoy("secret", "a"), "a salt that changes would give it away");
        let other_mechanism = start(Verifier::decoy(ScramHash::Sha512, "secret", "a"));
        assert_eq!(decoy("secret", "a"), other_mechanism, "a user has one salt for both mechanisms");
        assert_ne!(decoy("secret", "a"), decoy("secret", "b"));
        assert_ne!(decoy("secret", "a"), decoy("other", "a"));
    }

    #[test]
    fn first_messages_are_checked() {
        assert_eq!(parse("n,,n=a=2Cb=3D,r=x").unwrap().name, "a,b=");
        for (message, expected) in [
            ("", "malformed"),
            ("n,,n=,r=x", "malformed"),
            ("n,,n=a=2,r=x", "malformed"),
            ("n,,n=a=2c,r=x", "malformed"),
            ("n,,n=a,r=", "malformed"),
            ("n,,n=a,r=\u{e4}", "malformed"),
            ("n,,m=mandatory,n=a,r=x", "malformed"),
            ("p=tls-exporter,,n=a,r=x", "channel binding"),
            ("n,a=b,n=a,r=x", "act as another"),
            ("n,,n=a,r=x,tokenauth=true", "delegation tokens"),
        ] {
            let problem = parse(message).unwrap_err();
            assert!(problem.contains(expected), "{message}: {problem}");
        }
        assert!(ClientFirst::parse(b"n,,n=\xff,r=x").is_err());
    }
}
