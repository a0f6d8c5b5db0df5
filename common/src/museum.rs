//! Bug injection: tests can enable known bugs of similar systems, to prove that the test suite would catch
//! them.
//!
//! Each crate lists its bugs in an enum that implements [`Injectable`], and calls [`active`] where the bug
//! would be. Without the `museum` feature, which no shipped build has, that call is a constant `false` and is
//! optimised away.

/// An enum of injectable bugs.
pub trait Injectable: Copy + Eq + 'static {}

#[cfg(feature = "museum")]
mod switch {
    use super::Injectable;
    use std::any::Any;
    use std::cell::RefCell;
    use std::marker::PhantomData;

    thread_local! {
        static ACTIVE: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
    }

    /// Whether a test has switched on this deliberate bug for the current thread.
    #[must_use]
    pub fn active<E: Injectable>(bug: E) -> bool {
        ACTIVE.with_borrow(|back| back.as_ref().and_then(|back| back.downcast_ref()) == Some(&bug))
    }

    /// Keeps a bug injected until it is dropped.
    #[must_use]
    #[derive(Debug)]
    pub struct InjectionGuard(PhantomData<*const ()>);

    impl Drop for InjectionGuard {
        fn drop(&mut self) {
            ACTIVE.set(None);
        }
    }

    /// Injects a bug on this thread, replacing any bug that was injected before.
    pub fn inject<E: Injectable>(bug: E) -> InjectionGuard {
        ACTIVE.set(Some(Box::new(bug)));
        InjectionGuard(PhantomData)
    }
}

#[cfg(feature = "museum")]
pub use switch::{InjectionGuard, active, inject};

/// Whether the bug is injected: always false without the `museum` feature.
#[cfg(not(feature = "museum"))]
#[must_use]
pub const fn active<E: Injectable>(_: E) -> bool {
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
    impl Injectable for Mine {}

    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Theirs {
        First,
    }
    impl Injectable for Theirs {}

    #[test]
    fn only_the_injected_bug_is_active_and_only_on_its_thread() {
        assert!(!active(Mine::First));
        let back = inject(Mine::First);
        assert!(active(Mine::First) && !active(Mine::Second) && !active(Theirs::First));
        let (tell, told) = std::sync::mpsc::sync_channel(1);
        let elsewhere = move || tell.send(active(Mine::First)).unwrap_or(());
        TaskGroup::new().thread("elsewhere", OnFailure::Log, elsewhere);
        assert_eq!(told.recv(), Ok(false));
        drop(back);
        let back = inject(Theirs::First);
        assert!(active(Theirs::First) && !active(Mine::First));
        drop(back);
        assert!(!active(Theirs::First));
    }
}
