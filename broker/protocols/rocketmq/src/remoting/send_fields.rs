//! The long and the short names of the fields of a send.

use super::frame::Command;

/// The names of a request's fields.
pub(crate) struct Names {
    pub(crate) group: &'static str,
    pub(crate) topic: &'static str,
    default_topic: &'static str,
    pub(crate) default_queues: &'static str,
    pub(crate) queue: &'static str,
    pub(crate) system_flags: &'static str,
    pub(crate) born_ms: &'static str,
    pub(crate) flag: &'static str,
    pub(crate) properties: &'static str,
    pub(crate) reconsumed: &'static str,
    pub(crate) reconsumed_max: &'static str,
    pub(crate) is_batch: &'static str,
}

pub(crate) const LONG: Names = Names {
    group: "producerGroup",
    topic: "topic",
    default_topic: "defaultTopic",
    default_queues: "defaultTopicQueueNums",
    queue: "queueId",
    system_flags: "sysFlag",
    born_ms: "bornTimestamp",
    flag: "flag",
    properties: "properties",
    reconsumed: "reconsumeTimes",
    reconsumed_max: "maxReconsumeTimes",
    is_batch: "batch",
};

pub(crate) const SHORT: Names = Names {
    group: "a",
    topic: "b",
    default_topic: "c",
    default_queues: "d",
    queue: "e",
    system_flags: "f",
    born_ms: "g",
    flag: "h",
    properties: "i",
    reconsumed: "j",
    reconsumed_max: "l",
    is_batch: "m",
};

/// The fields of a reply that its recipient gets, with their long names.
pub(crate) fn reply_fields(request: &Command, has_long_names: bool) -> Vec<(String, String)> {
    let list = |it: &Names| {
        [
            it.group,
            it.topic,
            it.default_topic,
            it.default_queues,
            it.queue,
            it.system_flags,
            it.born_ms,
            it.flag,
            it.properties,
            it.reconsumed,
        ]
    };
    let sent = list(if has_long_names { &LONG } else { &SHORT }).map(|name| request.fields.get(name));
    let present = list(&LONG).into_iter().zip(sent).filter(|(_, value)| !value.is_empty());
    present.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
