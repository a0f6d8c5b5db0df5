//! Captures this process's log output, formatted as an operator would see it.

use parking_lot::Mutex;
use std::io;
use std::sync::LazyLock;

/// The log of the whole process. Concurrent tests all write to it.
#[derive(Default)]
pub(crate) struct Log(Mutex<Vec<u8>>);

impl Log {
    /// Returns the process's captured log. The first call starts the capture.
    pub(crate) fn kept() -> &'static Self {
        static LOG: LazyLock<Log> = LazyLock::new(|| {
            let log = tracing_subscriber::fmt().with_writer(Log::kept).with_ansi(false);
            tracing::subscriber::set_global_default(log.finish()).expect("nobody else reads the log");
            Log::default()
        });
        &LOG
    }

    /// Returns the captured lines that contain all of `words`.
    pub(crate) fn lines(&self, words: &[&str]) -> Vec<String> {
        let bytes = self.0.lock();
        let text = String::from_utf8_lossy(&bytes);
        let with = text.lines().filter(|line| words.iter().all(|word| line.contains(word)));
        with.map(str::to_owned).collect()
    }
}

/// Parses a numeric field of a log line, such as `latency_us=5000`.
pub(crate) fn number(line: &str, field: &str) -> Option<u64> {
    let value = line.split(' ').find_map(|word| word.strip_prefix(field)?.strip_prefix('='));
    value?.parse().ok()
}

impl io::Write for &Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
