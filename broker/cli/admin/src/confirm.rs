//! Dry runs and confirmations of destructive commands, which say how many messages are at stake.

use crate::client::Client;
use crate::error::coded;
use crate::output::escape;
use crate::partitions::{each, each_subscribed};
use crate::refusal::{status_of, unless_unsupported};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::plural;
use anyhow::Result;
use geminga_api::MessageCount;
use geminga_api::policies::{Policy, PolicyLoss};
use geminga_common::error::Code;
use geminga_common::names::{SubscriptionName, TopicName};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use std::fmt;
use std::io::{self, IsTerminal as _, Write as _};

/// The statuses of a count that the command itself would get too.
const REFUSALS: [StatusCode; 4] =
    [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN, StatusCode::NOT_FOUND, StatusCode::PRECONDITION_FAILED];

/// The flags of a destructive command.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct Consent {
    /// Say how many messages this would drop, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation. Required without a terminal.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// The messages that a command drops.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Loss {
    Exactly(u64),
    AtLeast(u64),
    /// All rows of the tables that lose their oldest ones.
    Rows(u64),
    /// Holds the reason why the messages could not be counted.
    Unknown(String),
}

impl Loss {
    /// Sums counts. A failed count is an unknown loss, so that a damaged topic can still be deleted, unless the
    /// command itself would fail for the same reason.
    pub(crate) fn of(counts: Result<Vec<MessageCount>>) -> Result<Self> {
        match counts {
            Ok(counts) => {
                let messages = counts.iter().map(|count| count.messages).sum();
                Ok(if counts.iter().all(|count| count.exact) {
                    Self::Exactly(messages)
                } else {
                    Self::AtLeast(messages)
                })
            }
            Err(error) if status_of(&error).is_some_and(|status| REFUSALS.contains(&status)) => Err(error),
            Err(error) => Ok(Self::Unknown(error.to_string())),
        }
    }

    /// The messages that these topics or partitions store.
    pub(crate) async fn stored(client: &Client, partitions: &[TopicName]) -> Result<Self> {
        let stored = partitions.iter().filter(|topic| topic.is_persistent());
        Self::of(
            each(stored, async |topic| client.get(&Resource::topic(topic).at("messageCount")).await).await,
        )
    }

    /// The messages that setting a policy of `owner` to `value`, or removing it, would drop at once.
    pub(crate) async fn of_policy(
        client: &Client,
        owner: Resource,
        policy: &Policy,
        value: Option<&Value>,
    ) -> Result<Self> {
        if !policy.may_drop_messages() {
            return Ok(Self::Exactly(0));
        }
        let resource = owner.at("policyLoss").with("policy", policy.name).with_optional("value", value);
        let Some(counted) = unless_unsupported(client.wait_for(Method::GET, &resource).await).transpose()
        else {
            return Ok(Self::Unknown("the broker runs an older release".to_owned()));
        };
        let counted = counted.and_then(|body| Ok(serde_json::from_slice::<PolicyLoss>(&body)?));
        if let Ok(PolicyLoss { rows: rows @ 1.., .. }) = counted {
            return Ok(Self::Rows(rows));
        }
        Self::of(
            counted.map(|loss| vec![MessageCount { messages: loss.messages, entries: 0, exact: loss.exact }]),
        )
    }

    /// The unacknowledged messages of a subscription. `limit` adds the parameters that end the count.
    pub(crate) async fn unacked(
        client: &Client,
        partitions: &[TopicName],
        name: &SubscriptionName,
        limit: impl Fn(Resource) -> Resource,
    ) -> Result<Self> {
        if !partitions.iter().any(TopicName::is_persistent) {
            return Ok(Self::Exactly(0));
        }
        let count = async |resource: Resource| client.get(&limit(resource.at("messageCount"))).await;
        Self::of(each_subscribed(partitions, name, count).await)
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exactly(0) => f.write_str("no messages"),
            Self::Exactly(count) => f.write_str(&plural(*count, "message")),
            Self::AtLeast(count) => write!(f, "at least {}", plural(*count, "message")),
            Self::Rows(count) => write!(f, "up to {} of tables", plural(*count, "row")),
            Self::Unknown(reason) => write!(f, "an unknown number of messages ({reason})"),
        }
    }
}

impl Consent {
    /// Asks the user to agree to `plan`, unless this is a dry run or `--yes` was given.
    pub(crate) fn confirm(self, session: &Session, plan: &str) -> Result<()> {
        if self.dry_run || self.yes { Ok(()) } else { ask(plan, &session.client.url) }
    }

    /// Carries out `change` if the user agrees. `action` completes "This would …", such as `delete topic T`.
    pub(crate) async fn run(
        self,
        session: &Session,
        action: &str,
        loss: Loss,
        change: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let plan = format!("{action} and drop {loss}");
        self.confirm(session, &plan)?;
        if !self.dry_run {
            change.await?;
        }
        let messages =
            if let Loss::Exactly(count) | Loss::AtLeast(count) = loss { Some(count) } else { None };
        let exact = matches!(loss, Loss::Exactly(_));
        let result =
            json!({ "action": action, "messages": messages, "exact": exact, "dryRun": self.dry_run });
        let sentence = match self.dry_run {
            true => format!("Would {plan}. Nothing was changed."),
            false => format!("Done: {action}. Dropped {loss}."),
        };
        session.out.show(&result, || escape(&sentence).into_owned())
    }
}

fn ask(plan: &str, url: &str) -> Result<()> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        let text = format_args!("this would {plan}. There is no terminal to confirm it on; pass --yes");
        return Err(coded(Code::PRECONDITION_FAILED, text));
    }
    write!(io::stderr(), "{} [y/N] ", escape(&format!("On {url}, {plan}?")))?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    match &*answer.trim().to_ascii_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(coded(Code::PRECONDITION_FAILED, "not confirmed; nothing was changed")),
    }
}
