//! A value that only increases and that other tasks can watch instead of polling.

use tokio::sync::watch;

/// The writing side of a watermark: a value that only increases and that other tasks can watch.
#[derive(Debug)]
pub struct Watermark<T>(watch::Sender<T>);

/// The reading side of a `Watermark`, which can wait for the value to increase.
pub type Watcher<T> = watch::Receiver<T>;

impl<T: Ord + Copy + std::fmt::Debug> Watermark<T> {
    /// Creates a watermark at `start`.
    pub fn new(start: T) -> Self {
        Self(watch::Sender::new(start))
    }

    /// Raises the watermark to `to`, which may equal the current value.
    ///
    /// # Panics
    /// If `to` is lower than the current value, which is a bug in the caller.
    pub fn advance(&self, to: T) {
        self.0.send_if_modified(|now| {
            assert!(to >= *now, "a watermark never goes back: {to:?} after {now:?}");
            let moved = to > *now;
            *now = to;
            moved
        });
    }

    /// The current value.
    pub fn get(&self) -> T {
        *self.0.borrow()
    }

    /// Subscribes to changes.
    pub fn watch(&self) -> Watcher<T> {
        self.0.subscribe()
    }
}
