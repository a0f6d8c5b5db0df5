//! The command-line client, as a user runs it against a standalone server.

mod access;
mod admin;
mod destructive;
mod import;
mod pipes;
mod replication;

use super::says;
use anyhow::{Context as _, Result, ensure};
use geminga_tests::process::{Standalone, binary};
use serde_json::Value;
use std::io::{Seek as _, Write as _};
use std::process::{Command, Output, Stdio};

/// A server, and a home directory whose current context points to it.
struct Cli {
    server: Standalone,
    home: tempfile::TempDir,
}

impl Cli {
    fn start() -> Result<Self> {
        let home = tempfile::tempdir()?;
        Self::with(Standalone::start(&home.path().join("data"), &[])?, home, "")
    }

    fn with(server: Standalone, home: tempfile::TempDir, credentials: &str) -> Result<Self> {
        let cli = Self { server, home };
        cli.ok(&format!("context add test --http {} {credentials}", cli.server.http))?;
        Ok(cli)
    }

    /// A shell script, in which `$GEMINGA` is the binary.
    fn shell(&self, script: &str) -> Result<Command> {
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&self.home).env("GEMINGA", std::path::absolute(binary()?)?);
        command.env("XDG_CONFIG_HOME", self.home.path()).env("SHELL", "/bin/sh").env_remove("GEMINGA_TOKEN");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(command)
    }

    fn command(&self, line: &str) -> Result<Command> {
        self.shell(&format!("exec \"$GEMINGA\" {line}"))
    }

    fn run(&self, line: &str, input: &[u8]) -> Result<Output> {
        let mut file = tempfile::tempfile()?;
        file.write_all(input)?;
        file.rewind()?;
        Ok(self.command(line)?.stdin(file).output()?)
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn ok(&self, line: &str) -> Result<String> {
        self.feed(line, "")
    }

    fn feed(&self, line: &str, input: impl AsRef<[u8]>) -> Result<String> {
        let output = self.run(line, input.as_ref())?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Checks the output of a command, in which a run of spaces counts as one.
    fn shows(&self, line: &str, words: &[&str]) -> Result<()> {
        let shown = self.ok(line)?.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
        says(&shown, words).context(line.to_owned())
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ok(&format!("{line} --output json"))?)?)
    }

    /// Runs a command that must fail with one line that contains `words`.
    fn fails(&self, line: &str, words: &[&str]) -> Result<()> {
        self.fails_on(line, "", words)
    }

    fn fails_on(&self, line: &str, input: impl AsRef<[u8]>, words: &[&str]) -> Result<()> {
        let output = self.run(line, input.as_ref())?;
        let error = String::from_utf8(output.stderr)?;
        ensure!(
            output.status.code() == Some(1) && error.lines().count() == 1,
            "{line}: {}: {error}",
            output.status
        );
        says(&error, words).context(line.to_owned())
    }

    /// Runs a command on a pseudo-terminal, on which `typed` is entered. Returns what the terminal shows.
    fn on_terminal(&self, line: &str, typed: &str) -> Result<String> {
        let mut script = self.shell("exec script -qc \"$LINE\" /dev/null")?;
        script.env("LINE", format!("\"$GEMINGA\" {line}")).env("TERM", "xterm");
        let mut child = script.stdin(Stdio::piped()).spawn()?;
        let mut keyboard = child.stdin.take().context("piped")?;
        keyboard.write_all(typed.as_bytes())?;
        Ok(String::from_utf8(child.wait_with_output()?.stdout)?)
    }
}

/// The lines `0` to `count - 1`.
fn numbers(count: u32) -> String {
    (0..count).map(|number| format!("{number}\n")).collect()
}
