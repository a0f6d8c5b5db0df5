//! Tests of the admin calls that take a message position and drop messages up to it. Expected values are
//! those of Apache Pulsar 4.2.4 unless a comment says otherwise.

use crate::admin_support::{Server, TOPICS};
use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_subscribe::SubType;
use geminga_proto::pulsar::{BaseCommand, CommandSeek, MessageIdData};
use serde_json::{Value, json};

/// Fills topic `t` with two entries in one ledger and three in the next, and returns both ledger ids.
fn two_ledgers(server: &Server) -> Result<(u64, u64)> {
    server.call("PUT", "t/subscription/s", "")?;
    server.call("PUT", "t/subscription/keeps-the-ledgers", "")?;
    let fill = |entries| -> Result<u64> {
        let mut producer = server.producer("t")?;
        let ids = (0..entries).map(|_| producer.send()).collect::<Result<Vec<_>>>()?;
        server.call("PUT", "t/unload", "")?;
        Ok(ids[0].ledger_id)
    };
    Ok((fill(2)?, fill(3)?))
}

fn id(ledger: impl Into<Value>, entry: i64) -> Value {
    json!({ "ledgerId": ledger.into(), "entryId": entry })
}

fn with(mut id: Value, field: &str, value: impl Into<Value>) -> Value {
    id[field] = value.into();
    id
}

/// For each row, resets subscription `s` to the earliest message, posts the row's body to `action`, and
/// checks the HTTP status and the remaining backlog.
fn check(server: &Server, action: &str, rows: &[(Value, u16, u64)]) -> Result<()> {
    for (body, status, backlog) in rows {
        server.call("POST", "t/subscription/s/resetcursor", r#""earliest""#)?;
        let answer = server.request("POST", &format!("t/subscription/s/{action}"), &body.to_string())?;
        let left = &server.subscription("t", "s")?["msgBacklog"];
        ensure!(answer.0 == *status && left == backlog, "{action} {body}: {answer:?}, backlog {left}");
    }
    Ok(())
}

#[test]
fn expiring_by_position_never_goes_past_the_position_or_the_last_entry() -> Result<()> {
    let server = Server::start()?;
    let (first, last) = two_ledgers(&server)?;
    let rows = [
        (id(99_999_999, 0), 409, 5),
        (id(99_999_999, -1), 409, 5),
        (id(last, 3), 409, 5),
        (id(last, i64::MAX), 409, 5),
        (id(i64::MAX, i64::MAX), 409, 5),
        (json!("latest"), 409, 5),
        (with(id(last, 1), "partitionIndex", 3), 412, 5),
        (with(id(last, 1), "batchIndex", 1_i64 << 40), 400, 5),
        (with(id(last, 1), "excluded", "perhaps"), 400, 5),
        (id(u64::MAX, 0), 400, 5),
        (json!({}), 204, 5),
        (id(-1, -1), 204, 5),
        (id(first, -1), 204, 5),
        (id(first, 0), 204, 4),
        (id(first, i64::MAX), 204, 3),
        (id(last, -1), 204, 3),
        (id(last, 2), 204, 0),
        // With `excluded`, Geminga expires one message fewer than without. Pulsar expires one more.
        (with(id(last, 1), "excluded", true), 204, 2),
    ];
    check(&server, "expireMessages", &rows)?;
    let far = id(99_999_999, 0).to_string();
    let (_, reason) = server.request("POST", "t/subscription/s/expireMessages", &far)?;
    crate::says(&reason, &["GM-2018", "99999999:0", &format!("{last}:2")])?;
    ensure!(server.request("POST", "t/subscription/missing/expireMessages", &far)?.0 == 404);
    Ok(())
}

#[test]
fn a_reset_past_the_end_of_a_ledger_stops_at_the_next_ledger() -> Result<()> {
    let server = Server::start()?;
    let (first, last) = two_ledgers(&server)?;
    let rows = [
        (id(first, i64::MAX), 204, 3),
        (id(last, -5), 204, 3),
        (id(-5, 3), 204, 5),
        (with(id(first, 1), "excluded", true), 204, 3),
        (with(id(last, 0), "batchIndex", 1_i64 << 40), 400, 5),
        (with(id(last, 0), "batchIndex", "third"), 400, 5),
        (id(99_999_999, 0), 204, 0),
    ];
    check(&server, "resetcursor", &rows)?;
    server.call("PUT", "t/subscription/new", &id(first, i64::MAX).to_string())?;
    ensure!(server.subscription("t", "new")?["msgBacklog"] == 3);
    Ok(())
}

#[test]
fn a_reset_to_a_batch_index_uses_the_size_of_the_batch() -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "t/subscription/s", "")?;
    let mut producer = server.producer("t")?;
    let ledger = producer.send_batch(5)?.ledger_id;
    producer.send_batch(2000)?;
    producer.send()?;
    // Each row has the reset position (entry, batch index, excluded), and the expected first delivery (entry,
    // number of bits set in its ack set).
    let rows = [
        ((0, 2, false), (0, 3)),
        ((0, 2, true), (0, 2)),
        ((0, 4, true), (1, 0)),
        ((0, i32::MAX, false), (0, 0)),
        ((1, 1, false), (1, 1999)),
        ((2, 3, false), (2, 0)),
    ];
    for ((entry, index, excluded), expected) in rows {
        let body = with(with(id(ledger, entry), "batchIndex", index), "excluded", excluded);
        server.call("POST", "t/subscription/s/resetcursor", &body.to_string())?;
        let mut consumer = server.consumer("t", "s", SubType::Exclusive)?;
        let message = consumer.expect(|command| command.message.is_some())?.message.context("a message")?;
        let unacked: u32 = message.ack_set.iter().map(|word| word.count_ones()).sum();
        let delivered = (message.message_id.entry_id, unacked);
        ensure!(delivered == expected, "{body}: {delivered:?}");
    }
    Ok(())
}

#[test]
fn a_seek_to_a_negative_id_or_time_moves_back() -> Result<()> {
    let server = Server::start()?;
    let (_, last) = two_ledgers(&server)?;
    let to = |ledger_id, entry_id| Some(MessageIdData { ledger_id, entry_id, ..Default::default() });
    let negative = -5_i64 as u64;
    let rows = [(to(negative, 3), None, 5), (to(last, negative), None, 3), (None, Some(negative), 5)];
    for (message_id, message_publish_time, backlog) in rows {
        let mut consumer = server.consumer("t", "s", SubType::Exclusive)?;
        let seek = CommandSeek { consumer_id: 1, request_id: 99, message_id, message_publish_time };
        let command =
            BaseCommand { r#type: Type::Seek as i32, seek: Some(Box::new(seek)), ..Default::default() };
        consumer.send(&command)?;
        consumer.expect(|command| command.success.is_some())?;
        let left = &server.subscription("t", "s")?["msgBacklog"];
        ensure!(left == backlog, "{:?}: backlog {left}", command.seek);
    }
    Ok(())
}

#[test]
fn offloading_up_to_a_ledger_that_does_not_exist_yet_is_refused() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = crate::offload::start(dir.path())?;
    server.perf(&["produce", "--topic", "t", "--messages", "1"])?;
    let path = format!("{TOPICS}/t/offload");
    // Pulsar answers 204 and reports the invalid position in the offload status.
    let (status, reason) = server.request_with("PUT", &path, &id(99_999_999, 0).to_string())?;
    ensure!(status == 409 && reason.contains("GM-2018"), "{status} {reason}");
    crate::says(&server.request("GET", &path)?.1, &["NOT_RUN"])
}
