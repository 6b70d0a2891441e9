//! Hashes a serde value, whatever the order of its unordered collections.

use std::any::type_name;
use std::io;

use rapidhash::v3::rapidhash_v3;
use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};

use crate::order::Order;

/// Returns a hash that is the same on every machine. Order counts only in vectors, slices, deques,
/// arrays and tuples, so two equal `HashMap`s or `HashSet`s have the same digest.
///
/// # Errors
/// The value cannot be serialized, or has `Some(None)` or `Some(())`, which are stored as `None`.
pub fn digest(value: &(impl Serialize + ?Sized)) -> io::Result<u64> {
    hash(value, Order::OfLists).map_err(io::Error::other)
}

/// Like [`digest`], with every order that can matter. Unlike that one's, its value is never stored.
#[doc(hidden)]
pub fn digest_to_compare(value: &(impl Serialize + ?Sized)) -> io::Result<u64> {
    hash(value, Order::UnlessUnordered).map_err(io::Error::other)
}

fn hash<T: Serialize + ?Sized>(value: &T, order: Order) -> Hashed {
    value.serialize(Hasher { order, type_name: type_name::<T>() })
}

type Hashed = Result<u64, Error>;

/// The hash of `None` and `()`.
const NIL: u64 = 0;

#[derive(Clone, Copy)]
struct Hasher {
    order: Order,
    /// That of the value.
    type_name: &'static str,
}

/// The parts of a collection or a struct.
struct Parts {
    hash: u64,
    order: Order,
    is_ordered: bool,
    /// That of a map's entry whose value comes next.
    key: u64,
}

impl Hasher {
    fn parts(self, name: &str, is_ordered: bool) -> Result<Parts, Error> {
        Ok(Parts { hash: rapidhash_v3(name.as_bytes()), order: self.order, is_ordered, key: 0 })
    }
}

impl Parts {
    fn add(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let before = if self.is_ordered { self.hash ^ self.key } else { self.key };
        let pair = u128::from(before) << 64 | u128::from(hash(value, self.order)?);
        self.hash = self.hash.wrapping_add(rapidhash_v3(&pair.to_le_bytes()));
        Ok(())
    }
}

macro_rules! integers {
    ($($method:ident $type:ty),*) => {$(
        fn $method(self, value: $type) -> Hashed {
            self.serialize_u128(value as u128)
        }
    )*};
}

impl Serializer for Hasher {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    integers!(serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64);
    integers!(serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64);
    integers!(serialize_i128 i128, serialize_bool bool, serialize_char char);

    fn serialize_u128(self, value: u128) -> Hashed {
        self.serialize_bytes(&value.to_le_bytes())
    }

    fn serialize_f32(self, value: f32) -> Hashed {
        self.serialize_f64(value.into())
    }

    /// Processors differ in the bits of a NaN.
    fn serialize_f64(self, value: f64) -> Hashed {
        self.serialize_u64(if value.is_nan() { u64::MAX } else { value.to_bits() })
    }

    fn serialize_str(self, value: &str) -> Hashed {
        // An untagged enum can take bytes for text.
        Ok(!rapidhash_v3(value.as_bytes()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Hashed {
        Ok(rapidhash_v3(value))
    }

    fn serialize_none(self) -> Hashed {
        Ok(NIL)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Hashed {
        match hash(value, self.order)? {
            NIL => Err(Error::custom(format!(
                "`Some` of an empty `{}` would be stored as `None`; use an enum",
                type_name::<T>()
            ))),
            hash => Ok(hash),
        }
    }

    fn serialize_unit(self) -> Hashed {
        Ok(NIL)
    }

    fn serialize_unit_struct(self, _: &str) -> Hashed {
        self.serialize_str("")
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Hashed {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Hashed {
        hash(value, self.order)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Hashed {
        (variant, value).serialize(self)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Hashed {
        let mut parts = self.parts("", self.order.counts_in_collected(type_name::<I>()))?;
        items.into_iter().try_for_each(|it| parts.add(&it)).map(|()| parts.hash)
    }

    fn collect_map<K, V, I>(self, entries: I) -> Hashed
    where
        K: Serialize,
        V: Serialize,
        I: IntoIterator<Item = (K, V)>,
    {
        let mut parts = self.parts("", self.order.counts_in(type_name::<I>()))?;
        for (key, value) in entries {
            ser::SerializeMap::serialize_entry(&mut parts, &key, &value)?;
        }
        Ok(parts.hash)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts, Error> {
        self.parts("", self.order.counts_in(self.type_name))
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts, Error> {
        self.parts("", true)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Parts, Error> {
        self.parts("", true)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Result<Parts, Error> {
        self.parts(variant, true)
    }

    /// A struct with a flattened field has no length, and hides the type of that field.
    fn serialize_map(self, length: Option<usize>) -> Result<Parts, Error> {
        self.parts("", length.is_some() && self.order.counts_in_entries_of(self.type_name))
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Parts, Error> {
        self.parts("", false)
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Result<Parts, Error> {
        self.parts(variant, false)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! parts {
    ($($trait:ident $method:ident $($name:ident)?),*) => {$(
        impl ser::$trait for Parts {
            type Ok = u64;
            type Error = Error;

            fn $method<T>(&mut self, $($name: &str,)? value: &T) -> Result<(), Error>
            where
                T: Serialize + ?Sized,
            {
                $(self.key = rapidhash_v3($name.as_bytes());)?
                self.add(value)
            }

            fn end(self) -> Hashed {
                Ok(self.hash)
            }
        }
    )*};
}

parts!(SerializeSeq serialize_element, SerializeTuple serialize_element);
parts!(SerializeTupleStruct serialize_field, SerializeTupleVariant serialize_field);
parts!(SerializeStruct serialize_field name, SerializeStructVariant serialize_field name);

impl ser::SerializeMap for Parts {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        hash(key, self.order).map(|hash| self.key = hash)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value)
    }

    fn end(self) -> Hashed {
        Ok(self.hash)
    }
}
