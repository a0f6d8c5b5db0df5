//! `geminga admin support-bundle`.

use crate::client::Client;
use crate::output::{Output, note};
use crate::refusal::status_of;
use crate::resource::Resource;
use anyhow::Result;
use futures::future::join_all;
use geminga_api::support::BrokerSupport;
use reqwest::StatusCode;
use serde_json::{Value, json};
use std::process::ExitCode;

/// The exit status if a part is missing.
const INCOMPLETE: u8 = 3;
/// The name in the bundle and the route of each part that is copied as it is.
const PARTS: [(&str, &str); 5] = [
    ("doctor", "doctor"),
    ("overview", "overview"),
    ("history", "history"),
    ("bookies", "bookies/status"),
    ("dynamicSettings", "brokers/configuration/values"),
];

pub(crate) async fn print(client: &Client) -> Result<ExitCode> {
    // This needs no metadata store, so it fails only if the broker or the login does.
    let contacted: Vec<BrokerSupport> = client.get(&Resource::cluster("support").with("local", true)).await?;
    let parts = PARTS.map(async |(name, route)| (name, client.get::<Value>(&Resource::cluster(route)).await));
    let all = Resource::cluster("support");
    let (parts, brokers) = tokio::join!(join_all(parts), client.get(&all));
    let mut missing = Vec::new();
    let brokers = brokers.unwrap_or_else(|error| {
        missing.push(format!("the other brokers: {error:#}"));
        contacted
    });
    missing.extend(
        brokers.iter().filter_map(|broker| Some(format!("broker {}: {}", broker.id, broker.error.as_ref()?))),
    );
    let mut bundle = json!({ "brokers": brokers });
    for (name, part) in parts {
        match part {
            Ok(part) => bundle[name] = part,
            // A standalone server has no list of bookies.
            Err(error) if name == "bookies" && status_of(&error) == Some(StatusCode::PRECONDITION_FAILED) => {
            }
            Err(error) => missing.push(format!("{name}: {error:#}")),
        }
    }
    bundle["missing"] = json!(missing);
    Output::Json.show(&bundle, String::new)?;
    missing.iter().for_each(|part| note(format_args!("The bundle lacks {part}")));
    Ok(if missing.is_empty() { ExitCode::SUCCESS } else { INCOMPLETE.into() })
}
