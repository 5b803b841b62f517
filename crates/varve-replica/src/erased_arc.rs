//! [`ErasedArc`]: shares a value, and hides its fields from the compiler's search for `Send`.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

/// An `Arc<T>` that is `Send` and `Sync` for every `T`, so that the compiler need not examine the fields of `T`. Only
/// values that are `Send` and `Sync` can be stored.
///
/// It exists for the compile time of the crates that use this one. The compiler proves that a future is `Send` by
/// visiting all fields of all types in it, and repeats that for each async trait method. With the types of openraft in
/// them, this took 50 of the 60 seconds of `cargo check` for the server. Use it for fields of public types that contain
/// such types. An access costs about a nanosecond more than with an `Arc`, because it checks the type.
pub(crate) struct ErasedArc<T> {
    value: Arc<dyn Any + Send + Sync>,
    /// A function pointer is `Send` and `Sync` for each `T`.
    value_type: PhantomData<fn() -> T>,
}

impl<T: Send + Sync + 'static> ErasedArc<T> {
    /// Shares a value.
    pub(crate) fn new(value: T) -> Self {
        Self::from(Arc::new(value))
    }
}

impl<T> ErasedArc<T> {
    /// Whether both share the same value.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.value, &other.value)
    }
}

impl<T: Send + Sync + 'static> From<Arc<T>> for ErasedArc<T> {
    fn from(value: Arc<T>) -> Self {
        Self { value, value_type: PhantomData }
    }
}

impl<T: 'static> Deref for ErasedArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.downcast_ref().expect("the constructors only accept a `T`")
    }
}

impl<T> Clone for ErasedArc<T> {
    fn clone(&self) -> Self {
        Self { value: Arc::clone(&self.value), value_type: PhantomData }
    }
}

impl<T: fmt::Debug + 'static> fmt::Debug for ErasedArc<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_the_value() {
        let value = ErasedArc::new(vec![1, 2]);
        let other = ErasedArc::new(vec![1, 2]);
        let clone = value.clone();
        assert_eq!((&*clone, format!("{clone:?}")), (&vec![1, 2], "[1, 2]".to_owned()));
        assert!(clone.ptr_eq(&value));
        assert!(!clone.ptr_eq(&other));
    }
}
