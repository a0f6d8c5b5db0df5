//! Bug injection: tests can enable known bugs of similar systems, to prove that the test suite would catch
//! them.
//!
//! Each crate lists its bugs in an enum that implements [`Exhibit`], and calls [`active`] where the bug would
//! be. Without the `museum` feature, which no shipped build has, that call is a constant `false` and is
//! optimised away.

/// An enum of injectable bugs.
pub trait Exhibit: Copy + Eq + 'static {}

#[cfg(feature = "museum")]
mod switch {
    use super::Exhibit;
    use std::any::Any;
    use std::cell::RefCell;
    use std::marker::PhantomData;

    thread_local! {
        static ACTIVE: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
    }

    /// Whether the bug is injected on this thread.
    #[must_use]
    pub fn active<E: Exhibit>(bug: E) -> bool {
        ACTIVE.with_borrow(|back| back.as_ref().and_then(|back| back.downcast_ref()) == Some(&bug))
    }

    /// Keeps a bug injected until it is dropped.
    #[must_use]
    #[derive(Debug)]
    pub struct Back(PhantomData<*const ()>);

    impl Drop for Back {
        fn drop(&mut self) {
            ACTIVE.set(None);
        }
    }

    /// Injects a bug on this thread, replacing any bug that was injected before.
    pub fn bring_back<E: Exhibit>(bug: E) -> Back {
        ACTIVE.set(Some(Box::new(bug)));
        Back(PhantomData)
    }
}

#[cfg(feature = "museum")]
pub use switch::{Back, active, bring_back};

/// Whether the bug is injected: always false without the `museum` feature.
#[cfg(not(feature = "museum"))]
#[must_use]
pub const fn active<E: Exhibit>(_: E) -> bool {
    false
}

#[cfg(all(test, feature = "museum"))]
mod tests {
    use super::*;
    use crate::tasks::{OnFailure, TaskGroup};

    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Mine {
        First,
        Second,
    }
    impl Exhibit for Mine {}

    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Theirs {
        First,
    }
    impl Exhibit for Theirs {}

    #[test]
    fn only_the_injected_bug_is_active_and_only_on_its_thread() {
        assert!(!active(Mine::First));
        let back = bring_back(Mine::First);
        assert!(active(Mine::First) && !active(Mine::Second) && !active(Theirs::First));
        let (tell, told) = std::sync::mpsc::sync_channel(1);
        let elsewhere = move || tell.send(active(Mine::First)).unwrap_or(());
        TaskGroup::new().thread("elsewhere", OnFailure::Log, elsewhere);
        assert_eq!(told.recv(), Ok(false));
        drop(back);
        let back = bring_back(Theirs::First);
        assert!(active(Theirs::First) && !active(Mine::First));
        drop(back);
        assert!(!active(Theirs::First));
    }
}
