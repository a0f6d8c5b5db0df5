//! The command line of `geminga perf` and its validation.

use anyhow::{Result, ensure};
use geminga_admin::Credentials;
use geminga_common::config::ByteSize;
use std::time::Duration;

/// Parses a size such as `1024` or `1K`.
fn bytes(text: &str) -> Result<usize> {
    Ok(usize::try_from(text.parse::<ByteSize>()?.0)?)
}

/// Measures a Pulsar-protocol server under load.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The workload to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The workloads.
#[derive(clap::Subcommand, Clone, Debug)]
pub enum Command {
    /// Publish messages and measure the latency from the scheduled send time to the receipt.
    Produce(ProduceArgs),
    /// Consume messages and measure the latency from the scheduled send time to delivery.
    Consume(ConsumeArgs),
}

/// Options shared by both workloads.
#[derive(clap::Args, Clone, Debug)]
pub struct CommonArgs {
    /// Service URL: `pulsar://host:port`, or `pulsar+ssl://host:port` for TLS.
    #[arg(long, default_value = "pulsar://127.0.0.1:6650")]
    pub url: String,
    /// Topic name, or the name prefix if --topics is above 1.
    #[arg(long, default_value = "persistent://public/default/perf")]
    pub topic: String,
    /// Number of topics, named `TOPIC-0`, `TOPIC-1` and so on if above 1. A partitioned topic counts as one,
    /// and all its partitions are used.
    #[arg(long, default_value_t = 1)]
    pub topics: usize,
    /// Connections per broker.
    #[arg(long, default_value_t = 1)]
    pub connections: usize,
    /// Stop after measuring for this many seconds; 0 means no limit.
    #[arg(long, default_value_t = 0.0)]
    pub duration: f64,
    /// Stop after measuring this many messages; 0 means no limit.
    #[arg(long, default_value_t = 0)]
    pub messages: u64,
    /// Seconds of load before measuring starts.
    #[arg(long, default_value_t = 0.0)]
    pub warmup: f64,
    /// Print the report as one JSON object.
    #[arg(long)]
    pub json: bool,
    /// Certificates and token.
    #[command(flatten)]
    pub credentials: Credentials,
}

/// Options of `perf produce`.
#[derive(clap::Args, Clone, Debug)]
pub struct ProduceArgs {
    /// Shared options.
    #[command(flatten)]
    pub common: CommonArgs,
    /// Total messages per second across all producers; 0 sends as fast as --max-pending allows.
    #[arg(long, default_value_t = 1000.0)]
    pub rate: f64,
    /// Payload size, such as 100 (bytes) or 4K. Payloads of at least 16 bytes carry their scheduled send
    /// time.
    #[arg(long, default_value_t = 1024, value_parser = bytes)]
    pub size: usize,
    /// Producers per topic or partition.
    #[arg(long, default_value_t = 1)]
    pub producers: usize,
    /// Enable batching (the default).
    #[arg(long, overrides_with = "no_batch")]
    pub batch: bool,
    /// Disable batching.
    #[arg(long, overrides_with = "batch")]
    pub no_batch: bool,
    /// Maximum number of messages in a batch.
    #[arg(long, default_value_t = 1000)]
    pub batch_messages: u32,
    /// Maximum size of a batch, such as 131072 (bytes) or 128K.
    #[arg(long, default_value_t = 131_072, value_parser = bytes)]
    pub batch_bytes: usize,
    /// Maximum time to wait for a batch to fill, in milliseconds.
    #[arg(long, default_value_t = 1.0)]
    pub batch_delay_ms: f64,
    /// Maximum number of unacknowledged messages per producer.
    #[arg(long, default_value_t = 1000)]
    pub max_pending: usize,
}

/// Subscription types, by their Pulsar names.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubscriptionType {
    /// One consumer.
    Exclusive,
    /// One active consumer, others stand by.
    Failover,
    /// Messages are distributed across the consumers.
    Shared,
    /// Messages are distributed across the consumers by key.
    #[value(name = "key_shared", alias = "key-shared")]
    KeyShared,
}

/// Where a new subscription starts.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum InitialPosition {
    /// Start with the next published message.
    Latest,
    /// Start with the oldest retained message.
    Earliest,
}

/// Options of `perf consume`.
#[derive(clap::Args, Clone, Debug)]
pub struct ConsumeArgs {
    /// Shared options.
    #[command(flatten)]
    pub common: CommonArgs,
    /// Subscription name, or the name prefix if --subscriptions is above 1.
    #[arg(long, default_value = "perf")]
    pub subscription: String,
    /// Number of subscriptions on each topic.
    #[arg(long, default_value_t = 1)]
    pub subscriptions: usize,
    /// Type of the subscriptions.
    #[arg(long, value_enum, ignore_case = true, default_value = "exclusive")]
    pub subscription_type: SubscriptionType,
    /// Consumers per subscription, on each topic or partition.
    #[arg(long, default_value_t = 1)]
    pub consumers: usize,
    /// Where new subscriptions start.
    #[arg(long, value_enum, default_value = "latest")]
    pub initial_position: InitialPosition,
    /// Receiver queue size: the number of messages that each consumer prefetches.
    #[arg(long, default_value_t = 1000)]
    pub receiver_queue: u32,
}

impl CommonArgs {
    /// Checks the value ranges that clap does not check.
    pub(crate) fn validate(&self) -> Result<()> {
        ensure!(self.topics > 0, "--topics must be at least 1");
        ensure!(self.connections > 0, "--connections must be at least 1");
        ensure!(is_span(self.duration), "--duration must be a number of seconds, 0 or more");
        ensure!(is_span(self.warmup), "--warmup must be a number of seconds, 0 or more");
        Ok(())
    }

    /// Full names of the topics.
    pub(crate) fn topic_names(&self) -> Vec<String> {
        let base = if self.topic.contains("://") {
            self.topic.clone()
        } else if self.topic.contains('/') {
            format!("persistent://{}", self.topic)
        } else {
            format!("persistent://public/default/{}", self.topic)
        };
        if self.topics == 1 { vec![base] } else { (0..self.topics).map(|i| format!("{base}-{i}")).collect() }
    }

    /// Duration of the warm-up.
    pub(crate) fn warmup(&self) -> Duration {
        Duration::from_secs_f64(self.warmup)
    }

    /// Time to measure, if bounded.
    pub(crate) fn duration(&self) -> Option<Duration> {
        (self.duration > 0.0).then(|| Duration::from_secs_f64(self.duration))
    }

    /// Messages to measure, if bounded.
    pub(crate) fn messages(&self) -> Option<u64> {
        (self.messages > 0).then_some(self.messages)
    }
}

impl ProduceArgs {
    /// Checks the value ranges that clap does not check.
    pub(crate) fn validate(&self) -> Result<()> {
        self.common.validate()?;
        ensure!(
            self.rate >= 0.0 && self.rate <= 1e9,
            "--rate must be between 0 and 10^9 messages per second"
        );
        ensure!(self.producers > 0, "--producers must be at least 1");
        ensure!(self.max_pending > 0, "--max-pending must be at least 1");
        ensure!(
            self.batch_messages > 0 && self.batch_bytes > 0,
            "--batch-messages and --batch-bytes must be at least 1"
        );
        ensure!(is_span(self.batch_delay_ms), "--batch-delay-ms must be 0 or more");
        Ok(())
    }
}

impl ConsumeArgs {
    /// Checks the value ranges and flag combinations that clap does not check.
    pub(crate) fn validate(&self) -> Result<()> {
        self.common.validate()?;
        ensure!(
            self.subscriptions > 0 && self.consumers > 0,
            "--subscriptions and --consumers must be at least 1"
        );
        ensure!(self.receiver_queue > 0, "--receiver-queue must be at least 1");
        let alone = self.subscription_type == SubscriptionType::Exclusive;
        ensure!(
            !alone || self.consumers == 1,
            "an exclusive subscription allows only one consumer; pass another --subscription-type"
        );
        Ok(())
    }
}

/// Whether `value` is non-negative and small enough for a `Duration`. The limit is a year in milliseconds.
fn is_span(value: f64) -> bool {
    (0.0..=31_536_000_000.0).contains(&value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn produce(line: &str) -> ProduceArgs {
        let cli = Cli::try_parse_from(line.split(' ')).expect("the line parses");
        let Command::Produce(args) = cli.args.command else { panic!("not produce") };
        args
    }

    #[test]
    fn short_topic_names_are_completed() {
        assert_eq!(produce("x produce --topic a").common.topic_names(), ["persistent://public/default/a"]);
        let several = produce("x produce --topic t/n/a --topics 2").common.topic_names();
        assert_eq!(several, ["persistent://t/n/a-0", "persistent://t/n/a-1"]);
    }

    #[test]
    fn the_later_of_batch_and_no_batch_wins() {
        assert!(produce("x produce --batch --no-batch").no_batch);
        assert!(!produce("x produce --no-batch --batch").no_batch);
    }

    #[test]
    fn sizes_may_have_units() {
        let args = produce("x produce --size 4K --batch-bytes 0.5M");
        assert_eq!((args.size, args.batch_bytes), (4096, 512 << 10));
    }

    #[test]
    fn invalid_options_are_rejected() {
        for line in
            ["--topics 0", "--producers 0", "--max-pending 0", "--rate -1", "--duration NaN", "--warmup=-3"]
        {
            let line = format!("x produce {line}");
            let parsed = Cli::try_parse_from(line.split(' '));
            let refused = match parsed.map(|cli| cli.args.command) {
                Ok(Command::Produce(args)) => args.validate().is_err(),
                Ok(Command::Consume(_)) => false,
                Err(_) => true,
            };
            assert!(refused, "{line}");
        }
    }
}
