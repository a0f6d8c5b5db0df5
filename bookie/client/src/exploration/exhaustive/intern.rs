//! Interning for the model checker: each distinct value is stored once and identified by a number. A billion
//! states consist of far fewer distinct bookies, state machines and messages. A state is therefore a few
//! numbers, and each transition of a component is computed only once.

use std::any::{Any, TypeId};
use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Deref;

/// All permutations of the three slots (positions) of an ensemble. In each, element `i` is the new number of
/// slot `i`. The first is the identity.
pub(super) const PERMUTATIONS: [[u32; 3]; 6] =
    [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// A fast, deterministic multiplicative hash for tables that also compare their keys.
#[derive(Clone, Copy, Default)]
pub(super) struct Mix(u64);

impl Hasher for Mix {
    fn finish(&self) -> u64 {
        self.0.rotate_left(26)
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(word.into());
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = self.0.wrapping_add(word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }
}

pub(super) type Table<K, V> = HashMap<K, V, BuildHasherDefault<Mix>>;

#[repr(C)] // keeps `number` and `permuted` adjacent, so that they share a cache line
struct Original<T> {
    number: u32,
    permuted: OnceCell<[u32; PERMUTATIONS.len()]>,
    value: T,
}

/// A handle to a value that is stored once and never freed. Within a thread, two values of one type are equal
/// exactly if they were assigned the same number.
pub(super) struct Interned<T: 'static> {
    original: &'static Original<T>,
}

thread_local! {
    static ALL: RefCell<Table<TypeId, Box<dyn Any>>> = RefCell::default();
}

pub(super) fn intern<T: Hash + Eq>(value: T) -> Interned<T> {
    ALL.with_borrow_mut(|all| {
        let of_type =
            all.entry(TypeId::of::<T>()).or_insert_with(|| Box::<Table<&T, Interned<T>>>::default());
        let of_type: &mut Table<&T, Interned<T>> = of_type.downcast_mut().expect("the key is the type");
        if let Some(interned) = of_type.get(&value) {
            return *interned;
        }
        let number = u32::try_from(of_type.len()).expect("memory ends sooner");
        let original = &*Box::leak(Box::new(Original { number, value, permuted: OnceCell::new() }));
        *of_type.entry(&original.value).or_insert(Interned { original })
    })
}

impl<T: Hash + Eq> Interned<T> {
    pub(super) fn number(self) -> u32 {
        self.original.number
    }

    /// Applies each of the [`PERMUTATIONS`] of the ensemble to this value, interns the results and returns
    /// the numbers that identify them.
    pub(super) fn numbers(self, permuted: fn(&T, &[u32]) -> T) -> &'static [u32; PERMUTATIONS.len()] {
        self.original.permuted.get_or_init(|| PERMUTATIONS.map(|to| intern(permuted(&self, &to)).number()))
    }
}

impl<T> Deref for Interned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.original.value
    }
}

impl<T> Clone for Interned<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Interned<T> {}

impl<T> PartialEq for Interned<T> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.original, other.original)
    }
}

impl<T> Eq for Interned<T> {}

impl<T> Hash for Interned<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u32(self.original.number);
    }
}

impl<T: fmt::Debug> fmt::Debug for Interned<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.original.value.fmt(f)
    }
}
