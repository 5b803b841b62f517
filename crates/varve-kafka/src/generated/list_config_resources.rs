// Generated from messages.txt by tests/it/generated.rs.

use super::*;

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ListConfigResourcesRequest {
    /// Since version 1.
    pub resource_types: Vec<i8>,
}

impl Wire for ListConfigResourcesRequest {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { resource_types: from.read_if(from.version >= 1)? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write_if(to.version >= 1, &self.resource_types);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct ListConfigResourcesResponse {
    pub throttle_time_ms: i32,
    pub error_code: ErrorCode,
    pub config_resources: Vec<ConfigResource>,
}

impl Wire for ListConfigResourcesResponse {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value =
            Self { throttle_time_ms: from.read()?, error_code: from.read()?, config_resources: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.throttle_time_ms);
        to.write(&self.error_code);
        to.write(&self.config_resources);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct ConfigResource {
    pub resource_name: String,
    /// Since version 1.
    pub resource_type: i8,
}

impl Default for ConfigResource {
    fn default() -> Self {
        Self { resource_name: String::new(), resource_type: 16 }
    }
}

impl Wire for ConfigResource {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { resource_name: from.read()?, resource_type: from.read_or(from.version >= 1, 16)? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.resource_name);
        to.write_if(to.version >= 1, &self.resource_type);
        to.write_no_tags();
    }
}

impl Message for ListConfigResourcesRequest {
    const API: ApiKey = ApiKey::ListConfigResources;
}

impl Message for ListConfigResourcesResponse {
    const API: ApiKey = ApiKey::ListConfigResources;
}

impl Request for ListConfigResourcesRequest {
    type Response = ListConfigResourcesResponse;
}
