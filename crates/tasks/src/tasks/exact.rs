//! Finds NaN, infinity and `Some(None)` in a value. `serde_json` writes each as `null`, without an
//! error.

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::{Error, Result};

/// Visits a value, and fails at a part that would arrive as another.
#[derive(Clone, Copy)]
pub(super) struct RequireExact;

/// Defines the methods that have nothing to check.
macro_rules! accept {
    ($output:ty = $value:expr; $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<$output> {
            Ok($value)
        }
    )*};
}

/// Defines the methods that check one inner value.
macro_rules! descend {
    ($receiver:ty; $($method:ident($($argument:ty),*))*) => {$(
        fn $method<T>(self: $receiver, $(_: $argument,)* value: &T) -> Result<()>
        where
            T: Serialize + ?Sized,
        {
            value.serialize(RequireExact)
        }
    )*};
}

macro_rules! compound {
    ($name:ident: $($methods:tt)*) => {
        impl ser::$name for RequireExact {
            type Ok = ();
            type Error = Error;

            descend! { &mut Self; $($methods)* }
            accept! { () = (); end() }
        }
    };
}

impl Serializer for RequireExact {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, value: f32) -> Result<()> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<()> {
        value.is_finite().then_some(()).ok_or_else(|| Error::custom(format!("a float is {value}")))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        value.serialize(self)?;

        // Only the start of the text is needed, and a full buffer ends the writing.
        let mut start = [0; 4];
        let is_null = serde_json::to_writer(&mut start[..], value).is_ok() && start == *b"null";
        if is_null { Err(Error::custom("a `Some` would arrive as `None`")) } else { Ok(()) }
    }

    accept! { () = ();
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128) serialize_bool(bool) serialize_char(char)
        serialize_str(&str) serialize_bytes(&[u8]) serialize_none() serialize_unit()
        serialize_unit_struct(&str) serialize_unit_variant(&str, u32, &str)
    }

    accept! { Self = Self;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(&str, usize) serialize_tuple_variant(&str, u32, &str, usize)
        serialize_struct(&str, usize) serialize_struct_variant(&str, u32, &str, usize)
    }

    descend! { Self;
        serialize_newtype_struct(&str) serialize_newtype_variant(&str, u32, &str)
    }
}

compound!(SerializeSeq: serialize_element());
compound!(SerializeTuple: serialize_element());
compound!(SerializeTupleStruct: serialize_field());
compound!(SerializeTupleVariant: serialize_field());
compound!(SerializeMap: serialize_key() serialize_value());
compound!(SerializeStruct: serialize_field(&str));
compound!(SerializeStructVariant: serialize_field(&str));
