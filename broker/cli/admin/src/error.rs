//! Errors with a `GM-` code.

use geminga_common::error::Code;
use std::fmt::Display;

pub(crate) fn coded(code: Code, text: impl Display) -> anyhow::Error {
    anyhow::anyhow!("{code}: {text}")
}
