//! Values that are stored field by field, so that one list of the fields both writes and reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

use super::lists::{put_list, put_text, take_list};

pub(super) trait Stored: Sized {
    fn put(&self, out: &mut FieldWriter);

    /// Errors name the `field`.
    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault>;
}

/// Implements [`Stored`]. The order of the fields and the numbers of the variants are the format. A field after `;` is stored elsewhere.
macro_rules! stored {
    (struct $name:ident { $($field:ident),* $(; $skipped:ident)? }) => {
        impl $crate::meta::stored::Stored for $name {
            fn put(&self, out: &mut lsfs_raft::FieldWriter) {
                $($crate::meta::stored::Stored::put(&self.$field, out);)*
            }

            fn take(fields: &mut lsfs_raft::FieldReader<'_>, _: &'static str) -> Result<Self, lsfs_raft::StateFault> {
                Ok($name { $($field: $crate::meta::stored::Stored::take(fields, stringify!($field))?,)* $($skipped: Default::default())? })
            }
        }
    };
    (enum $name:ident { $($number:literal => $variant:ident { $($field:ident),* },)* }) => {
        impl $crate::meta::stored::Stored for $name {
            fn put(&self, out: &mut lsfs_raft::FieldWriter) {
                match self {$(
                    $name::$variant { $($field),* } => {
                        out.put_u32($number);
                        $($crate::meta::stored::Stored::put($field, out);)*
                    }
                )*}
            }

            fn take(fields: &mut lsfs_raft::FieldReader<'_>, field: &'static str) -> Result<Self, lsfs_raft::StateFault> {
                match fields.u32(field)? {
                    $($number => Ok($name::$variant { $($field: $crate::meta::stored::Stored::take(fields, stringify!($field))?),* }),)*
                    found => Err(lsfs_raft::StateFault::Value { field, found }),
                }
            }
        }
    };
}

pub(super) use stored;

macro_rules! numbers {
    ($($type:ty: $put:ident, $take:ident;)*) => {$(
        impl Stored for $type {
            fn put(&self, out: &mut FieldWriter) {
                out.$put(*self as _);
            }

            fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
                Ok(fields.$take(field)? as _)
            }
        }
    )*};
}

numbers! {
    bool: put_u32, truth;
    i16: put_u32, u32;
    i32: put_u32, u32;
    u32: put_u32, u32;
    i64: put_u64, u64;
    u64: put_u64, u64;
}

impl Stored for String {
    fn put(&self, out: &mut FieldWriter) {
        put_text(out, self);
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        fields.string(field)
    }
}

impl<A: Stored, B: Stored> Stored for (A, B) {
    fn put(&self, out: &mut FieldWriter) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        Ok((A::take(fields, field)?, B::take(fields, field)?))
    }
}

impl<T: Stored> Stored for Option<T> {
    fn put(&self, out: &mut FieldWriter) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        fields.truth(field)?.then(|| T::take(fields, field)).transpose()
    }
}

impl<T: Stored> Stored for Arc<T> {
    fn put(&self, out: &mut FieldWriter) {
        T::put(self, out);
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        T::take(fields, field).map(Arc::new)
    }
}

impl<T: Stored> Stored for Vec<T> {
    fn put(&self, out: &mut FieldWriter) {
        put_list(out, self, |out, value| value.put(out));
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        take_list(fields, field, |fields| T::take(fields, field))
    }
}

impl<T: Stored + Ord> Stored for BTreeSet<T> {
    fn put(&self, out: &mut FieldWriter) {
        put_list(out, self, |out, value| value.put(out));
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        take_list(fields, field, |fields| T::take(fields, field)).map(Self::from_iter)
    }
}

impl<K: Stored + Ord, V: Stored> Stored for BTreeMap<K, V> {
    fn put(&self, out: &mut FieldWriter) {
        put_list(out, self, |out, (key, value)| {
            key.put(out);
            value.put(out);
        });
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        take_list(fields, field, |fields| <(K, V)>::take(fields, field)).map(Self::from_iter)
    }
}
