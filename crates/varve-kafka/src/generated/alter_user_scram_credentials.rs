// Generated from messages.txt by tests/it/generated.rs.

use super::*;

#[derive(Debug, Clone, PartialEq, Default)]
pub struct AlterUserScramCredentialsRequest {
    pub deletions: Vec<ScramCredentialDeletion>,
    pub upsertions: Vec<ScramCredentialUpsertion>,
}

impl Wire for AlterUserScramCredentialsRequest {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { deletions: from.read()?, upsertions: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.deletions);
        to.write(&self.upsertions);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ScramCredentialDeletion {
    pub name: String,
    pub mechanism: i8,
}

impl Wire for ScramCredentialDeletion {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { name: from.read()?, mechanism: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.name);
        to.write(&self.mechanism);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ScramCredentialUpsertion {
    pub name: String,
    pub mechanism: i8,
    pub iterations: i32,
    pub salt: Bytes,
    pub salted_password: Bytes,
}

impl Wire for ScramCredentialUpsertion {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            name: from.read()?,
            mechanism: from.read()?,
            iterations: from.read()?,
            salt: from.read()?,
            salted_password: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.name);
        to.write(&self.mechanism);
        to.write(&self.iterations);
        to.write(&self.salt);
        to.write(&self.salted_password);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct AlterUserScramCredentialsResponse {
    pub throttle_time_ms: i32,
    pub results: Vec<AlterUserScramCredentialsResult>,
}

impl Wire for AlterUserScramCredentialsResponse {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { throttle_time_ms: from.read()?, results: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.throttle_time_ms);
        to.write(&self.results);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct AlterUserScramCredentialsResult {
    pub user: String,
    pub error_code: ErrorCode,
    pub error_message: Option<String>,
}

impl Wire for AlterUserScramCredentialsResult {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { user: from.read()?, error_code: from.read()?, error_message: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.user);
        to.write(&self.error_code);
        to.write(&self.error_message);
        to.write_no_tags();
    }
}

impl Message for AlterUserScramCredentialsRequest {
    const API: ApiKey = ApiKey::AlterUserScramCredentials;
}

impl Message for AlterUserScramCredentialsResponse {
    const API: ApiKey = ApiKey::AlterUserScramCredentials;
}

impl Request for AlterUserScramCredentialsRequest {
    type Response = AlterUserScramCredentialsResponse;
}
