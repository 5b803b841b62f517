// Generated from messages.txt by tests/it/generated.rs.

use super::*;

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DescribeUserScramCredentialsRequest {
    pub users: Option<Vec<UserName>>,
}

impl Wire for DescribeUserScramCredentialsRequest {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { users: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.users);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct UserName {
    pub name: String,
}

impl Wire for UserName {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { name: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.name);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DescribeUserScramCredentialsResponse {
    pub throttle_time_ms: i32,
    pub error_code: ErrorCode,
    pub error_message: Option<String>,
    pub results: Vec<DescribeUserScramCredentialsResult>,
}

impl Wire for DescribeUserScramCredentialsResponse {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            throttle_time_ms: from.read()?,
            error_code: from.read()?,
            error_message: from.read()?,
            results: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.throttle_time_ms);
        to.write(&self.error_code);
        to.write(&self.error_message);
        to.write(&self.results);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DescribeUserScramCredentialsResult {
    pub user: String,
    pub error_code: ErrorCode,
    pub error_message: Option<String>,
    pub credential_infos: Vec<CredentialInfo>,
}

impl Wire for DescribeUserScramCredentialsResult {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            user: from.read()?,
            error_code: from.read()?,
            error_message: from.read()?,
            credential_infos: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.user);
        to.write(&self.error_code);
        to.write(&self.error_message);
        to.write(&self.credential_infos);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct CredentialInfo {
    pub mechanism: i8,
    pub iterations: i32,
}

impl Wire for CredentialInfo {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { mechanism: from.read()?, iterations: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.mechanism);
        to.write(&self.iterations);
        to.write_no_tags();
    }
}

impl Message for DescribeUserScramCredentialsRequest {
    const API: ApiKey = ApiKey::DescribeUserScramCredentials;
}

impl Message for DescribeUserScramCredentialsResponse {
    const API: ApiKey = ApiKey::DescribeUserScramCredentials;
}

impl Request for DescribeUserScramCredentialsRequest {
    type Response = DescribeUserScramCredentialsResponse;
}
