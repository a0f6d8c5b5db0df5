//! The members of one shard's groups. A row stores each, so that the shares outlast a move of the shard.
//!
//! | Part | Contents |
//! |---|---|
//! | Key | the group, a space and the member's name |
//! | Group | 0 for stream or 1 for checkpoint consumers, the topic and the subscription; percent-encoded, with `/` between them |
//! | Value | the version, `1` |

use super::link::{Notice, Share};
use bytes::Bytes;
use geminga_broker_gateway::table::{RowChange, Rows};
use geminga_broker_rpc::Sender;
use geminga_broker_rules::TopicError;
use geminga_common::error::Code;
use std::collections::{BTreeMap, HashMap};

const VERSION: &[u8] = b"1";
/// Each change is sent to all members of its group.
const GROUP_MEMBERS_MAX: usize = 1000;

struct Member {
    /// A client that has reconnected can have several.
    streams: BTreeMap<u64, Sender<Notice>>,
    /// The id of the stream that started or ended last, or [`LOADED`].
    last_stream: u64,
}

/// Stands for the streams that a member had before its shard was loaded.
pub(super) const LOADED: u64 = u64::MAX;

/// The members of each group, by name.
#[derive(Default)]
pub(super) struct Members(HashMap<String, BTreeMap<String, Member>>);

/// A member's group and name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Name {
    pub(super) group: String,
    pub(super) member: String,
}

impl Name {
    fn key(&self) -> Bytes {
        format!("{} {}", self.group, self.member).into()
    }
}

impl Members {
    /// Also returns their names. None of them is connected.
    pub(super) fn load(rows: &Rows) -> Result<(Self, Vec<Name>), TopicError> {
        let corrupt =
            || TopicError::Persistence(Code::RECORD_UNREADABLE, "a consumer group has a corrupt row".into());
        let mut members = Self::default();
        let mut names = Vec::new();
        for (key, value) in rows {
            let parts = str::from_utf8(key).ok().and_then(|key| key.split_once(' '));
            let (group, member) = parts.filter(|_| value == VERSION).ok_or_else(corrupt)?;
            let absent = Member { streams: BTreeMap::new(), last_stream: LOADED };
            members.0.entry(group.to_owned()).or_default().insert(member.to_owned(), absent);
            names.push(Name { group: group.to_owned(), member: member.to_owned() });
        }
        Ok((members, names))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn get_mut(&mut self, name: &Name) -> Option<&mut Member> {
        self.0.get_mut(&name.group)?.get_mut(&name.member)
    }

    /// Adds a stream, and its member if that is new. Unless `may_add`, a new member is refused.
    pub(super) fn connect(
        &mut self,
        name: &Name,
        stream: u64,
        notices: Sender<Notice>,
        may_add: bool,
    ) -> Result<Vec<RowChange>, String> {
        if let Some(member) = self.get_mut(name) {
            member.streams.insert(stream, notices);
            member.last_stream = stream;
            return Ok(Vec::new());
        }
        if !may_add {
            return Err("the namespace has too many stream and checkpoint consumers".to_owned());
        }
        let group = self.0.entry(name.group.clone()).or_default();
        if group.len() >= GROUP_MEMBERS_MAX {
            return Err(format!("a group may have {GROUP_MEMBERS_MAX} consumers"));
        }
        group
            .insert(name.member.clone(), Member { streams: [(stream, notices)].into(), last_stream: stream });
        Ok(vec![(name.key(), Some(Bytes::from_static(VERSION)))])
    }

    /// Removes a stream. Its member keeps its share.
    pub(super) fn disconnect(&mut self, name: &Name, stream: u64) {
        if let Some(member) = self.get_mut(name)
            && member.streams.remove(&stream).is_some()
        {
            member.last_stream = stream;
        }
    }

    /// Removes and returns a stream if its member has a newer one, as during a rolling restart of an application.
    pub(super) fn remove_replaced(&mut self, name: &Name, stream: u64) -> Option<Sender<Notice>> {
        let streams = &mut self.get_mut(name)?.streams;
        streams.keys().next_back().filter(|newest| **newest > stream)?;
        streams.remove(&stream)
    }

    /// Whether a member has had no stream since this one ended.
    pub(super) fn is_absent_since(&mut self, name: &Name, stream: u64) -> bool {
        self.get_mut(name).is_some_and(|member| member.streams.is_empty() && member.last_stream == stream)
    }

    /// Removes a member, and returns its streams.
    pub(super) fn remove(&mut self, name: &Name) -> (RowChange, Vec<Sender<Notice>>) {
        let group = self.0.entry(name.group.clone()).or_default();
        let streams =
            group.remove(&name.member).into_iter().flat_map(|it| it.streams.into_values()).collect();
        if group.is_empty() {
            self.0.remove(&name.group);
        }
        ((name.key(), None), streams)
    }

    /// Sends each connected member of a group its share.
    pub(super) fn announce(&self, group: &str) {
        let Some(group) = self.0.get(group) else { return };
        for (position, member) in (0..).zip(group.values()) {
            let share = Share { position, members: group.len() as u32 };
            member.streams.values().for_each(|stream| stream.send(Notice::Share(share)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::Arc;

    fn name(member: &str) -> Name {
        Name { group: "0/t/s".to_owned(), member: member.to_owned() }
    }

    #[test]
    fn a_stored_member_keeps_its_share_until_it_is_removed() {
        let rows = Rows::from([("0/t/s a b".into(), "1".into())]);
        let (mut members, names) = Members::load(&rows).unwrap();
        assert_eq!(names, [name("a b")]);
        let last = Arc::new(Mutex::new(None));
        let seen = last.clone();
        let changes = members.connect(&name("c"), 1, Sender::new(move |it| *seen.lock() = it), true);
        assert_eq!(changes.unwrap(), [("0/t/s c".into(), Some("1".into()))]);
        members.announce("0/t/s");
        assert_eq!(*last.lock(), Some(Notice::Share(Share { position: 1, members: 2 })));

        assert!(members.is_absent_since(&name("a b"), LOADED));
        assert_eq!(members.remove(&name("a b")).0, ("0/t/s a b".into(), None));
        members.announce("0/t/s");
        assert_eq!(*last.lock(), Some(Notice::Share(Share { position: 0, members: 1 })));
    }

    #[test]
    fn a_member_is_absent_since_the_last_of_its_streams_ended() {
        let mut members = Members::default();
        let a = name("a");
        for stream in [1, 2] {
            members.connect(&a, stream, Sender::new(drop), true).unwrap();
        }
        members.disconnect(&a, 2);
        assert!(!members.is_absent_since(&a, 2));
        members.disconnect(&a, 1);
        assert!(members.is_absent_since(&a, 1) && !members.is_absent_since(&a, 2));
    }

    #[test]
    fn limits_refuse_only_new_members() {
        let mut members = Members::default();
        let mut connect = |number: usize, may_add| {
            members.connect(&name(&number.to_string()), 0, Sender::new(drop), may_add).is_ok()
        };
        assert!(!connect(0, false));
        assert!((0..GROUP_MEMBERS_MAX).all(|number| connect(number, true)));
        assert!(!connect(GROUP_MEMBERS_MAX, true) && connect(0, false));
    }

    #[test]
    fn a_corrupt_row_is_reported() {
        for (key, value) in [("no-space", "1"), ("0/t/s a", "2")] {
            assert!(Members::load(&Rows::from([(key.into(), value.into())])).is_err());
        }
    }
}
