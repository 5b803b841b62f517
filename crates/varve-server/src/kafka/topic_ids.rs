//! Finds topics by their ids, which new clients send instead of names.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use varve_authz::{Action, Object};
use varve_broker::topics::{Topic, TopicMap, Topics};
use varve_types::{ApiError, Reason, TopicId};

use super::Call;

/// The topics by id. They are indexed again when a request finds that the topics have changed.
#[derive(Debug, Default)]
pub(super) struct TopicIds(Mutex<Index>);

#[derive(Debug, Default)]
struct Index {
    /// The topics in the index.
    topics: Arc<TopicMap>,
    by_id: HashMap<TopicId, Arc<Topic>>,
}

impl TopicIds {
    /// The topic with this id, if this node knows one.
    pub(super) fn find(&self, topics: &Topics, id: TopicId) -> Option<Arc<Topic>> {
        let all = topics.all();
        let mut index = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !Arc::ptr_eq(&index.topics, &all) {
            let public = all.values().filter(|topic| topic.definition.serves_clients());
            index.by_id = public.map(|topic| (topic.id, Arc::clone(topic))).collect();
            index.topics = all;
        }
        index.by_id.get(&id).cloned()
    }
}

impl Call {
    /// The topic with this id, if the caller may perform an action on it.
    ///
    /// # Errors
    /// - `TOPIC_RECREATED`, which is Kafka's `UNKNOWN_TOPIC_ID`: the client asks for the ids again.
    /// - `PERMISSION_DENIED`: the message contains the topic's name only if the caller may see the topic. Anyone can
    ///   compute the ids of all topics, and could otherwise find out their names.
    pub(super) async fn topic_by_id(&self, action: Action, id: [u8; 16]) -> Result<Arc<Topic>, ApiError> {
        let id = TopicId::from_bytes(id);
        let found = self.server.0.topic_ids.find(&self.broker().topics, id);
        let topic = found.ok_or_else(|| {
            ApiError::new(Reason::TopicRecreated, format!("there is no topic with the id {id}"))
        })?;
        let Err(denied) = self.ctx.authorize(action, topic.name.as_str()).await else { return Ok(topic) };
        if self.ctx.may_see(Object::Topic(topic.name.as_str())).await {
            return Err(denied);
        }
        let message = format!("the policy does not allow you to {action} the topic with the id {id}");
        Err(ApiError::new(Reason::PermissionDenied, message))
    }
}
