//! Settings of topics, servers and consumer groups, under Kafka's names.

use std::collections::{BTreeMap, BTreeSet};

use varve_authz::{Action, Object};
use varve_broker::Broker;
use varve_broker::groups::{CLASSIC_SESSION_TIMEOUT_MS, OFFSET_METADATA_BYTES_MAX};
use varve_broker::topics::{TopicChange, TopicDefaults};
use varve_controller::{CleanupPolicy, DirtyRatio, GROUP_SHARDS, Metadata, SettingsChange, TopicSettings};
use varve_kafka::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
    AlterableConfig, ConfigResource, CreatableTopicConfigs, DescribeAclsRequest, DescribeAclsResponse,
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribeConfigsRequest,
    DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
    DescribeConfigsSynonym, ErrorCode, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterConfigsResponse, IncrementalAlterableConfig, ListConfigResourcesRequest,
    ListConfigResourcesResponse,
};
use varve_replica::CompactionPolicy;
use varve_storage::{PartitionConfig, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use varve_types::{RECORD_BYTES_MAX, RECORD_BYTES_SETTING_MAX};

use super::consumer_groups::{HEARTBEAT_INTERVAL, SESSION_TIMEOUT};
use super::error::KafkaError;
use super::{Call, LOG_DIR, distinct, int64, serve_items, unique};
use crate::limits::{KAFKA_FETCH_ANSWER_BYTES_MAX, KAFKA_IDLE_MAX, KAFKA_PRODUCE_BYTES_MAX};

/// The types of resources with settings, under Kafka's names.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

/// The sources of a value, under Kafka's names.
const DYNAMIC_TOPIC_CONFIG: i8 = 1;
const STATIC_BROKER_CONFIG: i8 = 4;
const DEFAULT_CONFIG: i8 = 5;

/// The operations of `IncrementalAlterConfigs`. The last two are for lists.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The type of a value, with the number that Kafka gives to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Boolean = 1,
    Text = 2,
    Number = 5,
    Decimal = 6,
    List = 7,
}

/// The names of the settings that have an effect.
const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION_BYTES: &str = "retention.bytes";
const RETENTION_MS: &str = "retention.ms";
const SEGMENT_BYTES: &str = "segment.bytes";
const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
const MIN_COMPACTION_LAG_MS: &str = "min.compaction.lag.ms";
const MAX_COMPACTION_LAG_MS: &str = "max.compaction.lag.ms";
const MIN_CLEANABLE_DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
const DELETE_RETENTION_MS: &str = "delete.retention.ms";
const SEGMENT_MS: &str = "segment.ms";
const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";
const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";
const LOCAL_RETENTION_MS: &str = "local.retention.ms";

/// The value of a local retention that stands for the default.
const LOCAL_RETENTION_DEFAULT: i64 = -2;

/// How many replicas have to store a batch before it is acknowledged. In Varve it is always a majority.
const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// Kafka's other settings of topics, with their defaults. They are kept and returned, but have no effect.
const WITHOUT_EFFECT: [(&str, Kind, &str); 24] = [
    ("compression.gzip.level", Kind::Number, "-1"),
    ("compression.lz4.level", Kind::Number, "9"),
    ("compression.type", Kind::Text, "producer"),
    ("compression.zstd.level", Kind::Number, "3"),
    ("errors.deadletterqueue.group.enable", Kind::Boolean, "false"),
    ("file.delete.delay.ms", Kind::Number, "60000"),
    ("flush.messages", Kind::Number, "9223372036854775807"),
    ("flush.ms", Kind::Number, "9223372036854775807"),
    ("follower.replication.throttled.replicas", Kind::List, ""),
    ("index.interval.bytes", Kind::Number, "4096"),
    ("leader.replication.throttled.replicas", Kind::List, ""),
    ("max.decompressed.message.bytes", Kind::Number, "2147483639"),
    ("message.downconversion.enable", Kind::Boolean, "true"),
    ("message.format.version", Kind::Text, "3.0-IV1"),
    ("message.timestamp.after.max.ms", Kind::Number, "3600000"),
    ("message.timestamp.before.max.ms", Kind::Number, "9223372036854775807"),
    ("message.timestamp.difference.max.ms", Kind::Number, "9223372036854775807"),
    ("preallocate", Kind::Boolean, "false"),
    ("remote.copy.lag.bytes", Kind::Number, "-1"),
    ("remote.copy.lag.ms", Kind::Number, "0"),
    ("remote.log.copy.disable", Kind::Boolean, "false"),
    ("remote.log.delete.on.disable", Kind::Boolean, "false"),
    ("segment.index.bytes", Kind::Number, "10485760"),
    ("segment.jitter.ms", Kind::Number, "0"),
];

/// Settings whose only possible value describes what Varve does.
const FIXED: [(&str, Kind, &str); 2] = [
    ("message.timestamp.type", Kind::Text, "CreateTime"),
    ("unclean.leader.election.enable", Kind::Boolean, "false"),
];

/// The settings that [`TopicSettings`] has fields for, with the names of the server's defaults for them.
const WITH_EFFECT: [(&str, Kind, &str); 13] = [
    (CLEANUP_POLICY, Kind::List, "log.cleanup.policy"),
    (DELETE_RETENTION_MS, Kind::Number, "log.cleaner.delete.retention.ms"),
    (LOCAL_RETENTION_BYTES, Kind::Number, "log.local.retention.bytes"),
    (LOCAL_RETENTION_MS, Kind::Number, "log.local.retention.ms"),
    (MAX_COMPACTION_LAG_MS, Kind::Number, "log.cleaner.max.compaction.lag.ms"),
    (MAX_MESSAGE_BYTES, Kind::Number, "message.max.bytes"),
    (MIN_CLEANABLE_DIRTY_RATIO, Kind::Decimal, "log.cleaner.min.cleanable.ratio"),
    (MIN_COMPACTION_LAG_MS, Kind::Number, "log.cleaner.min.compaction.lag.ms"),
    (REMOTE_STORAGE_ENABLE, Kind::Boolean, "remote.log.storage.system.enable"),
    (RETENTION_BYTES, Kind::Number, "log.retention.bytes"),
    (RETENTION_MS, Kind::Number, "log.retention.ms"),
    (SEGMENT_BYTES, Kind::Number, "log.segment.bytes"),
    (SEGMENT_MS, Kind::Number, "log.roll.ms"),
];

/// A setting as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    name: &'static str,
    value: String,
    kind: Kind,
    source: i8,
}

impl Entry {
    /// A setting with its default, which tools do not show unless they are asked to.
    fn default(name: &'static str, kind: Kind, value: impl ToString) -> Self {
        Self { name, value: value.to_string(), kind, source: DEFAULT_CONFIG }
    }

    /// A setting from the configuration of the server.
    fn configured(name: &'static str, kind: Kind, value: impl ToString) -> Self {
        Self { name, value: value.to_string(), kind, source: STATIC_BROKER_CONFIG }
    }
}

/// Adds a setting to a change. Without a value, the default applies again.
///
/// Tools such as Terraform compare what they read with what they have written, and change the topic again if it differs.
/// The topic therefore keeps the text of each value, unless one of its fields gives the same text.
pub(super) fn set(
    change: &mut SettingsChange,
    name: &str,
    value: Option<&str>,
    replication_factor: u32,
) -> Result<(), KafkaError> {
    let find = |table: &'static [(&str, Kind, &str)]| table.iter().find(|(known, ..)| *known == name);
    if find(&WITH_EFFECT).is_some() {
        set_field(change, name, value)?;
    } else if name == MIN_INSYNC_REPLICAS {
        let max = majority(replication_factor);
        if !value.is_none_or(|value| value.trim().parse().is_ok_and(|count| (1..=max).contains(&count))) {
            return Err(invalid_value(name, &format!("1 to {max}")));
        }
    } else if let Some((.., only)) = find(&FIXED) {
        if !value.is_none_or(|value| value.eq_ignore_ascii_case(only)) {
            return Err(invalid_value(name, &format!("{only} in Varve")));
        }
    } else if let Some((_, kind, _)) = find(&WITHOUT_EFFECT) {
        if let Some(value) = value {
            check_kind(*kind, value).map_err(|expected| invalid_value(name, expected))?;
        }
    } else if value.is_some() {
        return Err(KafkaError::new(ErrorCode::INVALID_CONFIG, format!("{name} is not a setting of topics")));
    } else {
        // MirrorMaker restores the defaults of all settings that its source has, also of newer ones.
        return Ok(());
    }
    let text = value.filter(|value| value_in_force(name, value).as_deref() != Some(value));
    change.without_effect.insert(name.to_owned(), text.map(str::to_owned));
    Ok(())
}

/// Applies a change to the settings of a topic, and checks that the cluster allows the result. The metadata check
/// that too, but not for requests that only validate.
pub(super) fn changed(
    metadata: &Metadata,
    mut settings: TopicSettings,
    change: &SettingsChange,
) -> Result<TopicSettings, KafkaError> {
    settings.change(change);
    metadata
        .check_settings(&settings)
        .map_err(|error| KafkaError::new(ErrorCode::INVALID_CONFIG, error.to_string()))?;
    Ok(settings)
}

fn invalid_value(name: &str, expected: &str) -> KafkaError {
    KafkaError::new(ErrorCode::INVALID_CONFIG, format!("{name} must be {expected}"))
}

/// Changes the field of a setting, if it has one.
fn set_field(change: &mut SettingsChange, name: &str, value: Option<&str>) -> Result<(), KafkaError> {
    let number = |text: &str| text.trim().parse::<i64>().map_err(|_| invalid_value(name, "a whole number"));
    // In Kafka, -1 keeps everything, and 0 keeps nothing. In Varve, 0 keeps everything, and 1 is the smallest limit.
    let retention = |text| number(text).map(|limit| u64::try_from(limit).map_or(0, |limit| limit.max(1)));
    let local_retention = || match value {
        Some(text) if number(text)? != LOCAL_RETENTION_DEFAULT => retention(text).map(Some),
        _ => Ok(None),
    };
    // Topics that are copied from Kafka may have other sizes than Varve allows.
    let size = |text, min, max| {
        let bytes = u64::try_from(number(text)?).map_err(|_| invalid_value(name, "at least 0"))?;
        Ok::<u64, KafkaError>(bytes.clamp(min, max))
    };
    let time = |min_ms: u64| {
        let parse = |text| {
            let ms = u64::try_from(number(text)?).ok().filter(|ms| *ms >= min_ms);
            ms.ok_or_else(|| invalid_value(name, &format!("at least {min_ms}")))
        };
        value.map(parse).transpose()
    };
    match name {
        CLEANUP_POLICY => {
            let invalid = || invalid_value(name, "delete, compact, or both with a comma");
            let policy = value.map(|value| parse_cleanup_policy(value).ok_or_else(invalid));
            change.cleanup_policy = Some(policy.transpose()?);
        }
        RETENTION_BYTES => change.retention_bytes = Some(value.map(retention).transpose()?),
        RETENTION_MS => change.retention_ms = Some(value.map(retention).transpose()?),
        SEGMENT_BYTES => {
            let bytes = value.map(|value| size(value, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX));
            change.segment_bytes = Some(bytes.transpose()?);
        }
        MAX_MESSAGE_BYTES => {
            let bytes = value.map(|value| size(value, 1, RECORD_BYTES_SETTING_MAX as u64));
            change.record_bytes_max = Some(bytes.transpose()?);
        }
        MIN_COMPACTION_LAG_MS => change.min_compaction_lag_ms = Some(time(0)?),
        MAX_COMPACTION_LAG_MS => change.max_compaction_lag_ms = Some(time(1)?),
        DELETE_RETENTION_MS => change.delete_retention_ms = Some(time(0)?),
        SEGMENT_MS => change.segment_ms = Some(time(1)?),
        REMOTE_STORAGE_ENABLE => {
            let parse = |text: &str| text.trim().to_ascii_lowercase().parse();
            let is_enabled =
                value.map(parse).transpose().map_err(|_| invalid_value(name, "true or false"))?;
            change.remote_storage = Some(is_enabled);
        }
        LOCAL_RETENTION_BYTES => change.local_retention_bytes = Some(local_retention()?),
        LOCAL_RETENTION_MS => change.local_retention_ms = Some(local_retention()?),
        MIN_CLEANABLE_DIRTY_RATIO => {
            let invalid = || invalid_value(name, "a number from 0 to 1");
            let ratio =
                value.map(|value| value.trim().parse().ok().and_then(DirtyRatio::new).ok_or_else(invalid));
            change.min_cleanable_dirty_ratio = Some(ratio.transpose()?);
        }
        _ => {}
    }
    Ok(())
}

/// The field of a setting as Kafka's text; `None` if it has no field, or the field has no value.
fn field_text(settings: &TopicSettings, name: &str) -> Option<String> {
    let retention = |limit: u64| if limit == 0 { -1 } else { int64(limit) }.to_string();
    let time = |ms: u64| int64(ms).to_string();
    match name {
        CLEANUP_POLICY => settings.cleanup_policy.map(|policy| policy.name().to_owned()),
        RETENTION_BYTES => settings.retention_bytes.map(retention),
        RETENTION_MS => settings.retention_ms.map(retention),
        SEGMENT_BYTES => settings.segment_bytes.map(|bytes| bytes.to_string()),
        MAX_MESSAGE_BYTES => settings.record_bytes_max.map(|bytes| bytes.to_string()),
        MIN_COMPACTION_LAG_MS => settings.min_compaction_lag_ms.map(time),
        MAX_COMPACTION_LAG_MS => settings.max_compaction_lag_ms.map(time),
        DELETE_RETENTION_MS => settings.delete_retention_ms.map(time),
        SEGMENT_MS => settings.segment_ms.map(time),
        REMOTE_STORAGE_ENABLE => settings.remote_storage.map(|is_enabled| is_enabled.to_string()),
        LOCAL_RETENTION_BYTES => settings.local_retention_bytes.map(retention),
        LOCAL_RETENTION_MS => settings.local_retention_ms.map(retention),
        MIN_CLEANABLE_DIRTY_RATIO => settings.min_cleanable_dirty_ratio.map(|ratio| ratio.get().to_string()),
        _ => None,
    }
}

/// What [`field_text`] returns after a client has written this value.
fn value_in_force(name: &str, written: &str) -> Option<String> {
    let mut change = SettingsChange::default();
    set_field(&mut change, name, Some(written)).ok()?;
    let mut settings = TopicSettings::default();
    settings.change(&change);
    field_text(&settings, name)
}

/// The topic's own value of a setting as it was written, unless it was changed without Kafka's protocol since.
fn own_value(own: &TopicSettings, name: &str) -> Option<String> {
    let in_force = field_text(own, name);
    let written = own.without_effect.get(name).filter(|written| value_in_force(name, written) == in_force);
    written.cloned().or(in_force)
}

fn check_kind(kind: Kind, value: &str) -> Result<(), &'static str> {
    let (is_valid, expected) = match kind {
        Kind::Boolean => (matches!(value, "true" | "false"), "true or false"),
        Kind::Number => (value.trim().parse::<i64>().is_ok(), "a whole number"),
        Kind::Decimal => (value.trim().parse::<f64>().is_ok(), "a number"),
        Kind::Text | Kind::List => (!value.chars().any(char::is_control), "text without control characters"),
    };
    if is_valid { Ok(()) } else { Err(expected) }
}

fn majority(replicas: u32) -> u32 {
    replicas / 2 + 1
}

fn parse_cleanup_policy(text: &str) -> Option<CleanupPolicy> {
    let mut names: Vec<&str> = text.split(',').map(str::trim).collect();
    names.sort_unstable();
    match names[..] {
        ["delete"] => Some(CleanupPolicy::Delete),
        ["compact"] => Some(CleanupPolicy::Compact),
        ["compact", "delete"] => Some(CleanupPolicy::CompactDelete),
        _ => None,
    }
}

/// The server's value for a setting in [`WITH_EFFECT`]. It counts as configured if it is not Varve's default, as in Kafka.
fn server_default(name: &'static str, kind: Kind, defaults: &TopicDefaults) -> Entry {
    let compaction = CompactionPolicy::default();
    let text = |retention_bytes: Option<u64>, retention_ms: Option<u64>, segment_bytes, record_bytes_max| {
        let settings = TopicSettings {
            retention_bytes: retention_bytes.or(Some(0)),
            retention_ms: retention_ms.or(Some(0)),
            segment_bytes: Some(segment_bytes),
            record_bytes_max: Some(record_bytes_max as u64),
            cleanup_policy: Some(CleanupPolicy::default()),
            min_compaction_lag_ms: Some(compaction.min_lag_ms),
            max_compaction_lag_ms: Some(compaction.max_lag_ms),
            min_cleanable_dirty_ratio: DirtyRatio::new(compaction.dirty_ratio),
            delete_retention_ms: Some(compaction.delete_retention_ms),
            segment_ms: Some(compaction.segment_ms),
            remote_storage: Some(false),
            local_retention_ms: None,
            local_retention_bytes: None,
            without_effect: BTreeMap::new(),
        };
        field_text(&settings, name).unwrap_or_else(|| LOCAL_RETENTION_DEFAULT.to_string())
    };
    let TopicDefaults { retention_bytes, retention_ms, segment_bytes, record_bytes_max, .. } = *defaults;
    let value = text(retention_bytes, retention_ms, segment_bytes, record_bytes_max);
    if value == text(None, None, PartitionConfig::default().segment_bytes, RECORD_BYTES_MAX) {
        Entry::default(name, kind, value)
    } else {
        Entry::configured(name, kind, value)
    }
}

/// All settings of a topic, by name. `own` are those that the topic has itself.
fn entries(own: &TopicSettings, replication_factor: u32, defaults: &TopicDefaults) -> Vec<Entry> {
    let mut entries = vec![Entry::default(MIN_INSYNC_REPLICAS, Kind::Number, majority(replication_factor))];
    entries.extend(WITH_EFFECT.map(|(name, kind, _)| server_default(name, kind, defaults)));
    let others = WITHOUT_EFFECT.into_iter().chain(FIXED);
    entries.extend(others.map(|(name, kind, default)| Entry::default(name, kind, default)));
    for entry in &mut entries {
        if let Some(value) = own_value(own, entry.name) {
            entry.value = value;
            entry.source = DYNAMIC_TOPIC_CONFIG;
        }
    }
    entries.sort_by_key(|entry| entry.name);
    entries
}

/// Kafka's settings of a server that have a counterpart in Varve, by name. Clients cannot change them.
fn server_entries(broker: &Broker) -> Vec<Entry> {
    use Kind::{Boolean, List, Number, Text};
    let defaults = broker.topics.defaults();
    let this = broker.view.this();
    let mut entries = vec![
        Entry::configured("auto.create.topics.enable", Boolean, defaults.auto_create),
        Entry::configured("broker.id", Number, this),
        Entry::configured("default.replication.factor", Number, defaults.replication_factor),
        Entry::configured("node.id", Number, this),
        Entry::configured("num.partitions", Number, defaults.partitions),
        Entry::configured("offsets.retention.minutes", Number, broker.group_retention.as_secs() / 60),
        Entry::default("auto.leader.rebalance.enable", Boolean, true),
        Entry::default("compression.type", Text, "producer"),
        Entry::default("connections.max.idle.ms", Number, KAFKA_IDLE_MAX.as_millis()),
        Entry::default("delete.topic.enable", Boolean, true),
        Entry::default("fetch.max.bytes", Number, KAFKA_FETCH_ANSWER_BYTES_MAX),
        Entry::default("group.consumer.heartbeat.interval.ms", Number, HEARTBEAT_INTERVAL.as_millis()),
        Entry::default("group.consumer.session.timeout.ms", Number, SESSION_TIMEOUT.as_millis()),
        Entry::default("group.coordinator.rebalance.protocols", List, "classic,consumer"),
        Entry::default("group.max.session.timeout.ms", Number, CLASSIC_SESSION_TIMEOUT_MS.end()),
        Entry::default("group.min.session.timeout.ms", Number, CLASSIC_SESSION_TIMEOUT_MS.start()),
        // Tools take the version of the server from this setting.
        Entry::default("inter.broker.protocol.version", Text, "4.0-IV3"),
        Entry::default("log.dirs", List, LOG_DIR),
        Entry::default("log.message.timestamp.type", Text, "CreateTime"),
        Entry::default(MIN_INSYNC_REPLICAS, Number, majority(defaults.replication_factor)),
        Entry::default("offset.metadata.max.bytes", Number, OFFSET_METADATA_BYTES_MAX),
        Entry::default("offsets.topic.num.partitions", Number, GROUP_SHARDS),
        Entry::default("process.roles", List, "broker,controller"),
        Entry::default("socket.request.max.bytes", Number, KAFKA_PRODUCE_BYTES_MAX),
        Entry::default("unclean.leader.election.enable", Boolean, false),
    ];
    for (name, kind, server_name) in WITH_EFFECT {
        entries.push(match name {
            // For a server, it says whether topics can have remote storage.
            REMOTE_STORAGE_ENABLE if broker.view.state().store().is_some() => {
                Entry::configured(server_name, kind, true)
            }
            _ => Entry { name: server_name, ..server_default(name, kind, defaults) },
        });
    }
    if let Some(server) = broker.servers.current().servers.iter().find(|server| server.id == this) {
        entries.push(match server.rack.as_str() {
            "" => Entry::default("broker.rack", Text, ""),
            rack => Entry::configured("broker.rack", Text, rack),
        });
    }
    entries.sort_by_key(|entry| entry.name);
    entries
}

/// The settings of each consumer group. They apply to `group.protocol=consumer`, and clients cannot change them.
fn group_entries() -> Vec<Entry> {
    vec![
        Entry::default("consumer.heartbeat.interval.ms", Kind::Number, HEARTBEAT_INTERVAL.as_millis()),
        Entry::default("consumer.session.timeout.ms", Kind::Number, SESSION_TIMEOUT.as_millis()),
    ]
}

/// The settings of a new topic, for the answer to its creation.
pub(super) fn configs_of_new_topic(
    call: &Call,
    own: &TopicSettings,
    replication_factor: u32,
) -> Vec<CreatableTopicConfigs> {
    let entries = entries(own, replication_factor, call.broker().topics.defaults()).into_iter();
    let config = |entry: Entry| CreatableTopicConfigs {
        name: entry.name.to_owned(),
        value: Some(entry.value),
        config_source: entry.source,
        ..Default::default()
    };
    entries.map(config).collect()
}

pub(super) async fn describe_configs(call: Call, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let resources =
        distinct(request.resources, |resource| (resource.resource_type, resource.resource_name.clone()));
    let describe = |resource| describe_resource(&call, resource, request.include_synonyms);
    DescribeConfigsResponse { results: serve_items(resources, describe).await, ..Default::default() }
}

async fn describe_resource(
    call: &Call,
    resource: DescribeConfigsResource,
    include_synonyms: bool,
) -> DescribeConfigsResult {
    let DescribeConfigsResource { resource_type, resource_name, configuration_keys } = resource;
    let (described, entries) = match entries_of(call, resource_type, &resource_name).await {
        Ok(entries) => (Ok(()), entries),
        Err(error) => (Err(error), Vec::new()),
    };
    let (error_code, error_message) = call.code_and_message(described);
    // An empty list stands for all settings, as null does.
    let keys = configuration_keys.unwrap_or_default();
    let is_wanted = |entry: &Entry| keys.is_empty() || keys.iter().any(|key| key == entry.name);
    let config = |entry: Entry| {
        let synonym = DescribeConfigsSynonym {
            name: entry.name.to_owned(),
            value: Some(entry.value.clone()),
            source: entry.source,
        };
        DescribeConfigsResourceResult {
            name: entry.name.to_owned(),
            value: Some(entry.value),
            read_only: resource_type != TOPIC,
            config_source: entry.source,
            synonyms: if include_synonyms { vec![synonym] } else { Vec::new() },
            config_type: entry.kind as i8,
            ..Default::default()
        }
    };
    DescribeConfigsResult {
        error_code,
        error_message,
        resource_type,
        resource_name,
        configs: entries.into_iter().filter(is_wanted).map(config).collect(),
    }
}

/// The settings of a topic, server or consumer group.
async fn entries_of(call: &Call, resource_type: i8, name: &str) -> Result<Vec<Entry>, KafkaError> {
    match resource_type {
        TOPIC => {
            call.ctx.authorize(Action::Describe, name).await?;
            let topic = call.broker().topics.get(name).await?;
            let own = &topic.definition.settings;
            let replication_factor = topic.definition.replication_factor;
            Ok(entries(own, replication_factor, call.broker().topics.defaults()))
        }
        BROKER | BROKER_LOGGER => {
            call.ctx.authorize_object(Action::Describe, Object::Cluster).await?;
            // Varve has neither levels of loggers nor defaults for all servers, for which the name is empty.
            if resource_type == BROKER_LOGGER || name.is_empty() {
                return Ok(Vec::new());
            }
            let this = call.broker().view.this().to_string();
            if name != this {
                let message = format!("this is server {this}: ask server {name} for its settings");
                return Err(KafkaError::new(ErrorCode::INVALID_REQUEST, message));
            }
            Ok(server_entries(call.broker()))
        }
        GROUP => {
            call.ctx.authorize_object(Action::Describe, Object::Group(name)).await?;
            Ok(group_entries())
        }
        _ => Err(unknown_resource(resource_type)),
    }
}

fn unknown_resource(resource_type: i8) -> KafkaError {
    let message = format!("resources of the type {resource_type} have no settings in Varve");
    KafkaError::new(ErrorCode::INVALID_REQUEST, message)
}

pub(super) async fn alter_configs(call: Call, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let key = |resource: &AlterConfigsResource| (resource.resource_type, resource.resource_name.clone());
    let replace = |(resource, is_unique): (AlterConfigsResource, Result<(), KafkaError>)| {
        let AlterConfigsResource { resource_type, resource_name, configs } = resource;
        let values = move |entries| is_unique.and_then(|()| replaced_values(entries, configs));
        alter(&call, resource_type, resource_name, request.validate_only, values)
    };
    let resources = unique(request.resources, "resource", key);
    AlterConfigsResponse { responses: serve_items(resources, replace).await, ..Default::default() }
}

/// The new values of all settings of a topic. Those that the request leaves out get their defaults.
fn replaced_values(
    entries: Vec<Entry>,
    configs: Vec<AlterableConfig>,
) -> Result<Vec<(String, Option<String>)>, KafkaError> {
    let own = entries.into_iter().filter(|entry| entry.source == DYNAMIC_TOPIC_CONFIG);
    let mut values: BTreeMap<String, Option<String>> =
        own.map(|entry| (entry.name.to_owned(), None)).collect();
    for (config, is_unique) in unique(configs, "setting", |config| config.name.clone()) {
        is_unique?;
        values.insert(config.name, config.value);
    }
    Ok(values.into_iter().collect())
}

pub(super) async fn incremental_alter_configs(
    call: Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let key =
        |resource: &IncrementalAlterConfigsResource| (resource.resource_type, resource.resource_name.clone());
    let change = |(resource, is_unique): (IncrementalAlterConfigsResource, Result<(), KafkaError>)| {
        let IncrementalAlterConfigsResource { resource_type, resource_name, configs } = resource;
        let values = move |entries: Vec<Entry>| is_unique.and_then(|()| changed_values(&entries, configs));
        alter(&call, resource_type, resource_name, request.validate_only, values)
    };
    let resources = unique(request.resources, "resource", key);
    IncrementalAlterConfigsResponse { responses: serve_items(resources, change).await, ..Default::default() }
}

/// The new values of the settings that a request changes.
fn changed_values(
    entries: &[Entry],
    configs: Vec<IncrementalAlterableConfig>,
) -> Result<Vec<(String, Option<String>)>, KafkaError> {
    let configs = unique(configs, "setting", |config| config.name.clone()).into_iter();
    configs.map(|(config, is_unique)| is_unique.and_then(|()| change_value(entries, &config))).collect()
}

/// Applies an operation to the present value of a setting. Returns the name and the new value.
fn change_value(
    entries: &[Entry],
    config: &IncrementalAlterableConfig,
) -> Result<(String, Option<String>), KafkaError> {
    let IncrementalAlterableConfig { name, config_operation, value } = config;
    let value = value.clone().unwrap_or_default();
    let value = match *config_operation {
        SET => Some(value),
        DELETE => None,
        APPEND | SUBTRACT => {
            let list = entries.iter().find(|entry| entry.name == name && entry.kind == Kind::List);
            let Some(list) = list else {
                let message = format!("{name} is not a list: set its whole value");
                return Err(KafkaError::new(ErrorCode::INVALID_CONFIG, message));
            };
            let named: BTreeSet<&str> = list_items(&value).collect();
            let mut items: Vec<&str> = list_items(&list.value).filter(|item| !named.contains(item)).collect();
            if *config_operation == APPEND {
                items.extend(list_items(&value));
            }
            Some(items.join(","))
        }
        other => {
            let message = format!("{other} is not an operation on settings");
            return Err(KafkaError::new(ErrorCode::INVALID_REQUEST, message));
        }
    };
    Ok((name.clone(), value))
}

fn list_items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Changes a topic. `values` computes the new values from the present ones; `None` restores a default.
async fn alter(
    call: &Call,
    resource_type: i8,
    resource_name: String,
    validate_only: bool,
    values: impl FnOnce(Vec<Entry>) -> Result<Vec<(String, Option<String>)>, KafkaError>,
) -> AlterConfigsResourceResponse {
    let altered = try_alter(call, resource_type, &resource_name, validate_only, values).await;
    let (error_code, error_message) = call.code_and_message(altered);
    AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
}

async fn try_alter(
    call: &Call,
    resource_type: i8,
    name: &str,
    validate_only: bool,
    values: impl FnOnce(Vec<Entry>) -> Result<Vec<(String, Option<String>)>, KafkaError>,
) -> Result<(), KafkaError> {
    let read_only = |message| Err(KafkaError::new(ErrorCode::INVALID_REQUEST, message));
    match resource_type {
        TOPIC => {}
        BROKER => {
            return read_only("the settings of a server are in its configuration file: change them there");
        }
        BROKER_LOGGER => return read_only("use `varve debug log-level` to change the log level"),
        GROUP => {
            return read_only("all consumer groups have the same settings in Varve, which cannot be changed");
        }
        _ => return Err(unknown_resource(resource_type)),
    }
    call.ctx.authorize(Action::Alter, name).await?;
    let topic = call.broker().topics.get(name).await?;
    let replication_factor = topic.definition.replication_factor;
    let present = entries(&topic.definition.settings, replication_factor, call.broker().topics.defaults());
    let mut settings = SettingsChange::default();
    for (setting, value) in values(present)? {
        set(&mut settings, &setting, value.as_deref(), replication_factor)?;
    }
    changed(&call.broker().view.state(), topic.definition.settings.clone(), &settings)?;
    if !validate_only && settings != SettingsChange::default() {
        let change = TopicChange { settings, ..TopicChange::default() };
        call.broker().topics.alter(topic.name.clone(), change).await?;
    }
    Ok(())
}

/// Lists the topics and servers. As in Kafka, groups and subscriptions to the metrics of clients are only listed if they
/// have settings of their own, which they never have in Varve.
pub(super) async fn list_config_resources(
    call: Call,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    const TYPES: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];
    if let Err(error) = call.ctx.authorize_object(Action::Describe, Object::Cluster).await {
        return ListConfigResourcesResponse { error_code: call.code(&error), ..Default::default() };
    }
    let types = match request.resource_types.as_slice() {
        _ if call.version == 0 => &[CLIENT_METRICS],
        [] => TYPES.as_slice(),
        types => types,
    };
    if !types.iter().all(|wanted| TYPES.contains(wanted)) {
        return ListConfigResourcesResponse {
            error_code: ErrorCode::UNSUPPORTED_VERSION,
            ..Default::default()
        };
    }
    let mut config_resources = Vec::new();
    for resource_type in TYPES.into_iter().filter(|known| types.contains(known)) {
        let resource = |resource_name| ConfigResource { resource_name, resource_type };
        match resource_type {
            TOPIC => {
                let (topics, _) = call.broker().list_topics(&call.ctx, "", usize::MAX).await;
                config_resources.extend(topics.iter().map(|topic| resource(topic.name.to_string())));
            }
            BROKER | BROKER_LOGGER => {
                let info = call.broker().servers.current();
                let alive = info.servers.iter().filter(|server| server.alive);
                config_resources.extend(alive.map(|server| resource(server.id.to_string())));
            }
            _ => {}
        }
    }
    ListConfigResourcesResponse { config_resources, ..Default::default() }
}

/// Varve has no quotas. `kafka-configs` asks for them before it describes users.
pub(super) async fn describe_client_quotas(
    _call: Call,
    _request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    DescribeClientQuotasResponse { entries: Some(Vec::new()), ..Default::default() }
}

/// Access control is in the policy, which Kafka's tools can neither read nor change.
pub(super) async fn describe_acls(_call: Call, _request: DescribeAclsRequest) -> DescribeAclsResponse {
    DescribeAclsResponse {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some("Varve's access control is a policy, not a list of Kafka's ACLs".to_owned()),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(settings: &[(&str, &str)]) -> Result<TopicSettings, ErrorCode> {
        let mut change = SettingsChange::default();
        for (name, value) in settings {
            set(&mut change, name, Some(value), 3).map_err(|error| error.code)?;
        }
        let mut metadata = Metadata::default();
        let store = Some(varve_controller::ClusterStore { url: "s3://bucket".to_owned(), id: 1 });
        metadata.apply(&varve_controller::Command::SetStore { store }).unwrap();
        changed(&metadata, TopicSettings::default(), &change).map_err(|error| error.code)
    }

    #[test]
    fn settings_of_compaction_have_the_ranges_of_kafka() {
        let settings = with(&[(MIN_CLEANABLE_DIRTY_RATIO, "0.01"), (DELETE_RETENTION_MS, "0")]).unwrap();
        assert_eq!(settings.min_cleanable_dirty_ratio, DirtyRatio::new(0.01));
        assert_eq!(settings.delete_retention_ms, Some(0));
        assert!(settings.without_effect.is_empty());
        let refused: [&[(&str, &str)]; 7] = [
            &[(MIN_CLEANABLE_DIRTY_RATIO, "1.5")],
            &[(MIN_CLEANABLE_DIRTY_RATIO, "NaN")],
            &[(DELETE_RETENTION_MS, "-1")],
            &[(MIN_COMPACTION_LAG_MS, "-1")],
            &[(MAX_COMPACTION_LAG_MS, "0")],
            &[(SEGMENT_MS, "0")],
            &[(MIN_COMPACTION_LAG_MS, "10"), (MAX_COMPACTION_LAG_MS, "9")],
        ];
        for settings in refused {
            assert_eq!(with(settings), Err(ErrorCode::INVALID_CONFIG), "{settings:?}");
        }
    }

    #[test]
    fn retention_without_a_limit_is_minus_one_in_kafka() {
        let settings = with(&[(RETENTION_MS, "-1"), (RETENTION_BYTES, "5000")]).unwrap();
        assert_eq!((settings.retention_ms, settings.retention_bytes), (Some(0), Some(5000)));
        assert_eq!(with(&[(RETENTION_MS, "0")]).unwrap().retention_ms, Some(1), "the shortest time");
    }

    #[test]
    fn local_retention_is_the_default_for_minus_two_and_unlimited_for_minus_one() {
        let enabled = (REMOTE_STORAGE_ENABLE, "true");
        let settings = with(&[enabled, (LOCAL_RETENTION_MS, "-2"), (LOCAL_RETENTION_BYTES, "-1")]).unwrap();
        assert!(settings.has_remote_storage());
        assert_eq!((settings.local_retention_ms, settings.local_retention_bytes), (None, Some(0)));
        assert_eq!(with(&[(LOCAL_RETENTION_MS, "0")]).unwrap().local_retention_ms, Some(1));
        assert_eq!(with(&[enabled, (CLEANUP_POLICY, "compact")]), Err(ErrorCode::INVALID_CONFIG));
        assert_eq!(with(&[(REMOTE_STORAGE_ENABLE, "yes")]), Err(ErrorCode::INVALID_CONFIG));
    }

    #[test]
    fn sizes_are_reduced_to_the_greatest_that_varve_allows() {
        let settings = with(&[(MAX_MESSAGE_BYTES, "10485760"), (SEGMENT_BYTES, "2147483647")]).unwrap();
        assert_eq!(settings.record_bytes_max, Some(RECORD_BYTES_SETTING_MAX as u64));
        assert_eq!(settings.segment_bytes, Some(SEGMENT_BYTES_MAX));
        assert_eq!(with(&[(MAX_MESSAGE_BYTES, "50000")]).unwrap().record_bytes_max, Some(50_000));
        assert_eq!(with(&[(MAX_MESSAGE_BYTES, "-1")]), Err(ErrorCode::INVALID_CONFIG));
    }

    #[test]
    fn cleanup_policies_are_lists() {
        let policy = |text| with(&[(CLEANUP_POLICY, text)]).map(|settings| settings.cleanup_policy);
        assert_eq!(policy("compact"), Ok(Some(CleanupPolicy::Compact)));
        assert_eq!(policy("delete, compact"), Ok(Some(CleanupPolicy::CompactDelete)));
        assert_eq!(policy("shred"), Err(ErrorCode::INVALID_CONFIG));
    }

    #[test]
    fn values_are_returned_as_they_were_written() {
        for (name, earlier, written) in [
            (CLEANUP_POLICY, "compact", "delete,compact"),
            (CLEANUP_POLICY, "delete,compact", "compact,delete"),
            (RETENTION_BYTES, "1", "0"),
            (RETENTION_BYTES, "0", "1"),
            (RETENTION_MS, "-1", "0"),
            (LOCAL_RETENTION_MS, "5000", "-2"),
            (LOCAL_RETENTION_BYTES, "-2", "-1"),
            (REMOTE_STORAGE_ENABLE, "false", "True"),
            (MIN_CLEANABLE_DIRTY_RATIO, "0.3", "0.50"),
            (SEGMENT_BYTES, "1048576", "2147483647"),
            (MAX_MESSAGE_BYTES, "20000000", "10485760"),
            ("message.timestamp.type", "createtime", "CreateTime"),
        ] {
            let settings = with(&[(name, earlier), (name, written)]).unwrap();
            assert_eq!(own_value(&settings, name).as_deref(), Some(written), "{name}");
        }
        assert!(with(&[(RETENTION_MS, "5000")]).unwrap().without_effect.is_empty(), "no text is needed");
    }

    #[test]
    fn change_over_grpc_replaces_the_written_value() {
        let mut settings = with(&[(RETENTION_BYTES, "0")]).unwrap();
        settings.retention_bytes = Some(5000);
        assert_eq!(own_value(&settings, RETENTION_BYTES).as_deref(), Some("5000"));
        settings.retention_bytes = None;
        assert_eq!(own_value(&settings, RETENTION_BYTES), None);
    }

    #[test]
    fn settings_without_effect_are_kept() {
        let settings = with(&[("flush.ms", "1000"), (MIN_INSYNC_REPLICAS, "2")]).unwrap();
        assert_eq!(settings.without_effect.len(), 2);
        for (name, value) in [
            ("flush.ms", "soon"),
            (MIN_INSYNC_REPLICAS, "3"),
            ("no.such.setting", "1"),
            ("message.timestamp.type", "LogAppendTime"),
        ] {
            assert_eq!(with(&[(name, value)]), Err(ErrorCode::INVALID_CONFIG), "{name}");
        }
    }

    #[test]
    fn default_of_an_unknown_setting_can_be_restored() {
        let mut change = SettingsChange::default();
        set(&mut change, "no.such.setting", None, 3).unwrap();
        assert_eq!(change, SettingsChange::default());
    }

    #[test]
    fn lists_can_be_extended_and_shortened() {
        let entry = Entry {
            name: CLEANUP_POLICY,
            value: "compact, delete".to_owned(),
            kind: Kind::List,
            source: DYNAMIC_TOPIC_CONFIG,
        };
        let change = |operation, value: &str| {
            let config = IncrementalAlterableConfig {
                name: CLEANUP_POLICY.to_owned(),
                config_operation: operation,
                value: Some(value.to_owned()),
            };
            change_value(std::slice::from_ref(&entry), &config).map(|(_, value)| value).ok().flatten()
        };
        assert_eq!(change(APPEND, "other, last").as_deref(), Some("compact,delete,other,last"));
        assert_eq!(change(APPEND, "delete").as_deref(), Some("compact,delete"));
        assert_eq!(change(APPEND, "").as_deref(), Some("compact,delete"));
        assert_eq!(change(SUBTRACT, "delete").as_deref(), Some("compact"));
        assert_eq!(change(SUBTRACT, "delete, compact").as_deref(), Some(""));
        assert_eq!(change(DELETE, ""), None);
    }
}
