//! `geminga produce` and `geminga consume`.

use super::{Cli, numbers};
use crate::says;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

#[test]
fn files_of_any_editor_arrive_complete_and_in_order() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin subscriptions create t s")?;
    std::fs::write(cli.home.path().join("windows.txt"), "\u{feff}one\r\n\r\n  \r\n two\nthree")?;
    cli.ok("produce t windows.txt")?;
    cli.feed("produce t", numbers(6000))?;
    let expected = format!("one\n two\nthree\n{}", numbers(6000));
    ensure!(cli.ok("consume t --no-follow")? == expected, "browsing changed the lines");
    let consumed = cli.ok("consume t -s s -n 1500")? + &cli.ok("consume t -s s -n 4503")?;
    ensure!(consumed == expected, "consuming changed the lines");
    assert_eq!(cli.ok("consume t -s s --idle-timeout 100ms")?, "");
    assert_eq!(cli.ok("consume t --from latest --idle-timeout 1ms")?, "");
    assert_eq!(cli.json("admin subscriptions list t")?.as_array().map(Vec::len), Some(1));
    Ok(())
}

#[test]
fn produce_reads_what_consume_writes_and_a_terminal_gets_no_escapes() -> Result<()> {
    let cli = Cli::start()?;
    let messages = [
        json!({ "key": "k\u{1b}[2J", "properties": { "a": "\u{9b}b" }, "eventTime": 5, "value": "x\n\u{1b}[2J" }),
        json!({ "value": "/wA=", "encoding": "base64" }),
    ];
    cli.ok("admin subscriptions create from s")?;
    cli.ok("admin subscriptions create to s")?;
    cli.feed("produce from --format json", format!("{}\n{}", messages[0], messages[1]))?;
    let consumed = cli.ok("consume from -n 2 --format json")?;
    assert_eq!(cli.ok("consume from -s s -n 2 --format json")?, consumed);
    cli.feed("produce to --format json", consumed)?;
    for (line, expected) in cli.ok("consume to -n 2 --format json")?.lines().zip(messages) {
        let mut message: serde_json::Map<String, Value> = serde_json::from_str(line)?;
        ensure!(message.remove("id").is_some() && message.remove("publishTime").is_some());
        assert_eq!(Value::from(message), expected);
    }
    assert_eq!(cli.run("consume to -n 2", b"")?.stdout, b"x\n\x1b[2J\n\xff\0\n");
    for shown in [cli.on_terminal("consume to -n 1", "")?, cli.ok("admin topics browse to")?] {
        ensure!(shown.contains("x\\n\\u{1b}[2J") && !shown.contains(['\u{1b}', '\u{9b}']), "{shown:?}");
    }
    Ok(())
}

#[test]
fn a_bad_line_is_named_and_the_lines_before_it_are_durable() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin subscriptions create t s")?;
    let input = "{\"value\": \"a\"}\n\n{\"value\": \"b\"}\n{\"value\": \n{\"value\": \"c\"}\n";
    cli.fails_on("produce t -f json", input, &["GM-1003", "line 4", "Published 2 messages"])?;
    assert_eq!(cli.ok("consume t --no-follow")?, "a\nb\n");
    cli.ok("admin topics policies set t max-message-size 1KiB")?;
    cli.fails_on("produce t", format!("c\n{}", "x".repeat(2000)), &["line 2", "Published 1 message"])?;

    cli.ok("admin subscriptions create typed s")?;
    cli.ok("admin schemas upload typed --type int8")?;
    cli.fails_on("produce typed", "65\n66\n67\nx\n68\n", &["line 4", "INT8", "Published 3 messages"])?;
    cli.fails_on("produce typed -f json", "{\"value\": 68}\n{\n", &["line 2", "Published 1 message"])?;
    cli.feed("produce typed --raw", "E")?;
    assert_eq!(cli.ok("consume typed --no-follow")?, "A\nB\nC\nD\nE\n");
    Ok(())
}

#[test]
fn slow_pipes_flow_at_once_and_end_with_their_reader_or_the_server() -> Result<()> {
    let cli = Cli::start()?;
    cli.ok("admin topics create t -p 2")?;
    cli.ok("admin subscriptions create t s")?;
    cli.ok("admin subscriptions create t keep")?;
    let mut producer = cli.command("produce t")?.stdin(Stdio::piped()).spawn()?;
    let mut input = producer.stdin.take().context("piped")?;
    let mut consumers = [cli.command("consume t")?.spawn()?, cli.command("consume t -s s")?.spawn()?];
    let mut readers: Vec<_> =
        consumers.iter_mut().flat_map(|it| it.stdout.take()).map(BufReader::new).collect();
    for value in ["first\n", "second\n"] {
        writeln!(input, "{value}")?;
        for reader in &mut readers {
            let mut line = String::new();
            reader.read_line(&mut line)?;
            assert_eq!(line, value);
        }
    }
    drop(readers);
    for consumer in consumers {
        let output = consumer.wait_with_output()?;
        ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    }
    assert_eq!(cli.json("admin subscriptions stats t s")?["msgBacklog"], 0);

    cli.fails("consume t -s keep > /dev/full", &["standard output"])?;
    assert_eq!(cli.json("admin subscriptions stats t keep")?["msgBacklog"], 2);

    cli.server.kill()?;
    let output = producer.wait_with_output()?;
    ensure!(output.status.code() == Some(1), "{output:?}");
    says(&String::from_utf8(output.stderr)?, &["GM-5003", "Published 2 messages"])
}
