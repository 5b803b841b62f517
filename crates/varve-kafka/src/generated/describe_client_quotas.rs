// Generated from messages.txt by tests/it/generated.rs.

use super::*;

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DescribeClientQuotasRequest {
    pub components: Vec<QuotaFilterComponent>,
    pub strict: bool,
}

impl Wire for DescribeClientQuotasRequest {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { components: from.read()?, strict: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.components);
        to.write(&self.strict);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct QuotaFilterComponent {
    pub entity_type: String,
    pub match_type: i8,
    pub r#match: Option<String>,
}

impl Wire for QuotaFilterComponent {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { entity_type: from.read()?, match_type: from.read()?, r#match: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.entity_type);
        to.write(&self.match_type);
        to.write(&self.r#match);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DescribeClientQuotasResponse {
    pub throttle_time_ms: i32,
    pub error_code: ErrorCode,
    pub error_message: Option<String>,
    pub entries: Option<Vec<QuotaEntry>>,
}

impl Wire for DescribeClientQuotasResponse {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self {
            throttle_time_ms: from.read()?,
            error_code: from.read()?,
            error_message: from.read()?,
            entries: from.read()?,
        };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.throttle_time_ms);
        to.write(&self.error_code);
        to.write(&self.error_message);
        to.write(&self.entries);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct QuotaEntry {
    pub entity: Vec<QuotaEntity>,
    pub values: Vec<QuotaValue>,
}

impl Wire for QuotaEntry {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { entity: from.read()?, values: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.entity);
        to.write(&self.values);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct QuotaEntity {
    pub entity_type: String,
    pub entity_name: Option<String>,
}

impl Wire for QuotaEntity {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { entity_type: from.read()?, entity_name: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.entity_type);
        to.write(&self.entity_name);
        to.write_no_tags();
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct QuotaValue {
    pub key: String,
    pub value: f64,
}

impl Wire for QuotaValue {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let value = Self { key: from.read()?, value: from.read()? };
        from.skip_tags()?;
        Ok(value)
    }

    fn write(&self, to: &mut Encoder) {
        to.write(&self.key);
        to.write(&self.value);
        to.write_no_tags();
    }
}

impl Message for DescribeClientQuotasRequest {
    const API: ApiKey = ApiKey::DescribeClientQuotas;
}

impl Message for DescribeClientQuotasResponse {
    const API: ApiKey = ApiKey::DescribeClientQuotas;
}

impl Request for DescribeClientQuotasRequest {
    type Response = DescribeClientQuotasResponse;
}
