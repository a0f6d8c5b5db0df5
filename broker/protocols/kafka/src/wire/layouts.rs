//! The layout of each request, in the versions that are served. A test compares them with the codec.

use super::lengths::Field::*;
use super::lengths::Layout;

pub(crate) const PRODUCE: Layout = &[Text, I16, I32, Structs(&[Text, Structs(&[I32, Data])])];
pub(crate) const FETCH: Layout = &[
    Since(12, &Tag(0, &Text)),
    Until(14, &I32),
    Since(15, &Tag(1, &Struct(&[I32, I64]))),
    I32,
    I32,
    I32,
    I8,
    Since(7, &I32),
    Since(7, &I32),
    Structs(&[
        Until(12, &Text),
        Since(13, &Uuid),
        Structs(&[I32, Since(9, &I32), I64, Since(12, &I32), Since(5, &I64), I32, Since(17, &Tag(0, &Uuid))]),
    ]),
    Since(7, &Structs(&[Until(12, &Text), Since(13, &Uuid), Array(&I32)])),
    Since(11, &Text),
];
pub(crate) const LIST_OFFSETS: Layout =
    &[I32, Since(2, &I8), Structs(&[Text, Structs(&[I32, Since(4, &I32), I64])])];
pub(crate) const METADATA: Layout =
    &[Structs(&[Since(10, &Uuid), Text]), Since(4, &Bool), Since(8, &Until(10, &Bool)), Since(8, &Bool)];
pub(crate) const OFFSET_COMMIT: Layout = &[
    Text,
    I32,
    Text,
    Since(7, &Text),
    Until(4, &I64),
    Structs(&[Text, Structs(&[I32, I64, Since(6, &I32), Text])]),
];
pub(crate) const OFFSET_FETCH: Layout = &[
    Until(7, &Text),
    Until(7, &Structs(&[Text, Array(&I32)])),
    Since(8, &Structs(&[Text, Since(9, &Text), Since(9, &I32), Structs(&[Text, Array(&I32)])])),
    Since(7, &Bool),
];
pub(crate) const FIND_COORDINATOR: Layout = &[Until(3, &Text), Since(1, &I8), Since(4, &Array(&Text))];
pub(crate) const JOIN_GROUP: Layout =
    &[Text, I32, Since(1, &I32), Text, Since(5, &Text), Text, Structs(&[Text, Data]), Since(8, &Text)];
pub(crate) const HEARTBEAT: Layout = &[Text, I32, Text, Since(3, &Text)];
pub(crate) const LEAVE_GROUP: Layout =
    &[Text, Until(2, &Text), Since(3, &Structs(&[Text, Text, Since(5, &Text)]))];
pub(crate) const SYNC_GROUP: Layout =
    &[Text, I32, Text, Since(3, &Text), Since(5, &Text), Since(5, &Text), Structs(&[Text, Data])];
pub(crate) const DESCRIBE_GROUPS: Layout = &[Array(&Text), Since(3, &Bool)];
pub(crate) const LIST_GROUPS: Layout = &[Since(4, &Array(&Text)), Since(5, &Array(&Text))];
pub(crate) const SASL_HANDSHAKE: Layout = &[Text];
pub(crate) const API_VERSIONS: Layout = &[Since(3, &Text), Since(3, &Text)];
pub(crate) const CREATE_TOPICS: Layout =
    &[Structs(&[Text, I32, I16, Structs(&[I32, Array(&I32)]), Structs(&[Text, Text])]), I32, Bool];
pub(crate) const DELETE_TOPICS: Layout = &[Since(6, &Structs(&[Text, Uuid])), Until(5, &Array(&Text)), I32];
pub(crate) const DELETE_RECORDS: Layout = &[Structs(&[Text, Structs(&[I32, I64])]), I32];
pub(crate) const INIT_PRODUCER_ID: Layout = &[Text, I32, Since(3, &I64), Since(3, &I16)];
pub(crate) const OFFSET_FOR_LEADER_EPOCH: Layout =
    &[Since(3, &I32), Structs(&[Text, Structs(&[I32, I32, I32])])];
pub(crate) const ADD_PARTITIONS_TO_TXN: Layout = &[Text, I64, I16, Structs(&[Text, Array(&I32)])];
pub(crate) const ADD_OFFSETS_TO_TXN: Layout = &[Text, I64, I16, Text];
pub(crate) const END_TXN: Layout = &[Text, I64, I16, Bool];
pub(crate) const TXN_OFFSET_COMMIT: Layout = &[
    Text,
    Text,
    I64,
    I16,
    Since(3, &I32),
    Since(3, &Text),
    Since(3, &Text),
    Structs(&[Text, Structs(&[I32, I64, Since(2, &I32), Text])]),
];
pub(crate) const DESCRIBE_ACLS: Layout = &[I8, Text, I8, Text, Text, I8, I8];
pub(crate) const CREATE_ACLS: Layout = &[Structs(&[I8, Text, I8, Text, Text, I8, I8])];
pub(crate) const DELETE_ACLS: Layout = &[Structs(&[I8, Text, I8, Text, Text, I8, I8])];
pub(crate) const DESCRIBE_CONFIGS: Layout = &[Structs(&[I8, Text, Array(&Text)]), Bool, Since(3, &Bool)];
pub(crate) const ALTER_CONFIGS: Layout = &[Structs(&[I8, Text, Structs(&[Text, Text])]), Bool];
pub(crate) const SASL_AUTHENTICATE: Layout = &[Data];
pub(crate) const CREATE_PARTITIONS: Layout = &[Structs(&[Text, I32, Structs(&[Array(&I32)])]), I32, Bool];
pub(crate) const DELETE_GROUPS: Layout = &[Array(&Text)];
pub(crate) const INCREMENTAL_ALTER_CONFIGS: Layout =
    &[Structs(&[I8, Text, Structs(&[Text, I8, Text])]), Bool];
pub(crate) const OFFSET_DELETE: Layout = &[Text, Structs(&[Text, Structs(&[I32])])];
pub(crate) const DESCRIBE_CLUSTER: Layout = &[Bool, Since(1, &I8), Since(2, &Bool)];
pub(crate) const DESCRIBE_PRODUCERS: Layout = &[Structs(&[Text, Array(&I32)])];
pub(crate) const DESCRIBE_TRANSACTIONS: Layout = &[Array(&Text)];
pub(crate) const LIST_TRANSACTIONS: Layout = &[Array(&Text), Array(&I64), Since(1, &I64)];
pub(crate) const CONSUMER_GROUP_HEARTBEAT: Layout =
    &[Text, Text, I32, Text, Text, I32, Array(&Text), Since(1, &Text), Text, Structs(&[Uuid, Array(&I32)])];
pub(crate) const CONSUMER_GROUP_DESCRIBE: Layout = &[Array(&Text), Bool];
pub(crate) const DESCRIBE_TOPIC_PARTITIONS: Layout =
    &[Structs(&[Text]), I32, Optional(&Struct(&[Text, I32]))];
pub(crate) const ALTER_REPLICA_LOG_DIRS: Layout = &[Structs(&[Text, Structs(&[Text, Array(&I32)])])];
pub(crate) const DESCRIBE_LOG_DIRS: Layout = &[Structs(&[Text, Array(&I32)])];
pub(crate) const ELECT_LEADERS: Layout = &[Since(1, &I8), Structs(&[Text, Array(&I32)]), I32];
pub(crate) const ALTER_PARTITION_REASSIGNMENTS: Layout =
    &[I32, Since(1, &Bool), Structs(&[Text, Structs(&[I32, Array(&I32)])])];
pub(crate) const LIST_PARTITION_REASSIGNMENTS: Layout = &[I32, Structs(&[Text, Array(&I32)])];
pub(crate) const DESCRIBE_CLIENT_QUOTAS: Layout = &[Structs(&[Text, I8, Text]), Bool];
// A quota's value is a float of the same width.
pub(crate) const ALTER_CLIENT_QUOTAS: Layout =
    &[Structs(&[Structs(&[Text, Text]), Structs(&[Text, I64, Bool])]), Bool];
pub(crate) const DESCRIBE_USER_SCRAM_CREDENTIALS: Layout = &[Structs(&[Text])];
pub(crate) const ALTER_USER_SCRAM_CREDENTIALS: Layout =
    &[Structs(&[Text, I8]), Structs(&[Text, I8, I32, Data, Data])];
pub(crate) const LIST_CONFIG_RESOURCES: Layout = &[Since(1, &Array(&I8))];
pub(crate) const SHARE_GROUP_HEARTBEAT: Layout = &[Text, Text, I32, Text, Array(&Text)];
pub(crate) const SHARE_GROUP_DESCRIBE: Layout = &[Array(&Text), Bool];
const SHARE_TOPICS: Layout = &[Uuid, Structs(&[I32, Structs(&[I64, I64, Array(&I8)])])];
pub(crate) const SHARE_FETCH: Layout = &[
    Text,
    Text,
    I32,
    I32,
    I32,
    I32,
    I32,
    I32,
    Since(2, &I8),
    Since(2, &Bool),
    Structs(SHARE_TOPICS),
    Structs(&[Uuid, Array(&I32)]),
];
pub(crate) const SHARE_ACKNOWLEDGE: Layout = &[Text, Text, I32, Since(2, &Bool), Structs(SHARE_TOPICS)];
pub(crate) const DESCRIBE_SHARE_GROUP_OFFSETS: Layout = &[Structs(&[Text, Structs(&[Text, Array(&I32)])])];
pub(crate) const ALTER_SHARE_GROUP_OFFSETS: Layout = &[Text, Structs(&[Text, Structs(&[I32, I64])])];
pub(crate) const DELETE_SHARE_GROUP_OFFSETS: Layout = &[Text, Structs(&[Text])];
