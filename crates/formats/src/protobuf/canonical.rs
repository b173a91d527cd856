//! Corrects the JSON that the library writes for a message, on its way to the serializer.
//!
//! - NaN and the infinities in a `DoubleValue` or `FloatValue` are strings, not `null`.
//! - An `Any` without a type is `{}`, not an error.
//! - Fields have the names of their schema (see `names.rs`).

use std::fmt::Display;

use prost_reflect::{DynamicMessage, SerializeOptions};
use serde::ser::{Error, Impossible, Serialize, SerializeMap, SerializeSeq, Serializer};

use super::names;

/// How the library's error for an empty `Any` begins.
const EMPTY_ANY: &str = "unsupported type url ''";

pub(super) fn serialize<S: Serializer>(
    message: &DynamicMessage,
    options: &SerializeOptions,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    Corrected::value(&WithOptions(message, options)).serialize(serializer)
}

struct WithOptions<'m>(&'m DynamicMessage, &'m SerializeOptions);

impl Serialize for WithOptions<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize_with_options(serializer, self.1)
    }
}

struct Corrected<'v, T: ?Sized> {
    value: &'v T,
    is_field_name: bool,
}

impl<'v, T: ?Sized> Corrected<'v, T> {
    fn value(value: &'v T) -> Self {
        let is_field_name = false;
        Self {
            value,
            is_field_name,
        }
    }
}

impl<T: Serialize + ?Sized> Serialize for Corrected<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut unused = Some(serializer);
        let written = self.value.serialize(Corrector {
            inner: &mut unused,
            is_field_name: self.is_field_name,
        });
        match (written, unused) {
            (Err(error), Some(serializer)) if error.to_string().starts_with(EMPTY_ANY) => {
                SerializeMap::end(serializer.serialize_map(Some(0))?)
            }
            (written, _) => written,
        }
    }
}

/// A serializer that leaves the inner serializer to its caller if the library fails before it
/// writes anything.
struct Corrector<'s, S> {
    inner: &'s mut Option<S>,
    is_field_name: bool,
}

impl<S: Serializer> Corrector<'_, S> {
    fn take(self) -> Result<S, S::Error> {
        self.inner.take().ok_or_else(unexpected)
    }

    fn serialize_non_finite(self, number: f64) -> Result<S::Ok, S::Error> {
        self.take()?.serialize_str(match number {
            f64::INFINITY => "Infinity",
            f64::NEG_INFINITY => "-Infinity",
            _ => "NaN",
        })
    }
}

fn unexpected<E: Error>() -> E {
    E::custom("it has a value that JSON does not have")
}

macro_rules! forward {
    ($($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Result<S::Ok, S::Error> {
            self.take()?.$method(value)
        }
    )*};
}

/// Declares the methods that the library does not call.
macro_rules! refuse {
    ($($method:ident $(<$value:ident>)? ($($type:ty),*) -> $result:ident)*) => {$(
        fn $method $(<$value: Serialize + ?Sized>)? (self, $(_: $type),*) -> Result<Self::$result, S::Error> {
            Err(unexpected())
        }
    )*};
}

type Name = &'static str;

impl<S: Serializer> Serializer for Corrector<'_, S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeSeq = Items<S::SerializeSeq>;
    type SerializeMap = Members<S::SerializeMap>;
    type SerializeTuple = Impossible<S::Ok, S::Error>;
    type SerializeTupleStruct = Impossible<S::Ok, S::Error>;
    type SerializeTupleVariant = Impossible<S::Ok, S::Error>;
    type SerializeStruct = Impossible<S::Ok, S::Error>;
    type SerializeStructVariant = Impossible<S::Ok, S::Error>;

    forward! {
        serialize_bool(bool) serialize_char(char) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
    }

    refuse! {
        serialize_some<T>(&T) -> Ok
        serialize_unit() -> Ok
        serialize_unit_struct(Name) -> Ok
        serialize_unit_variant(Name, u32, Name) -> Ok
        serialize_newtype_struct<T>(Name, &T) -> Ok
        serialize_newtype_variant<T>(Name, u32, Name, &T) -> Ok
        serialize_tuple(usize) -> SerializeTuple
        serialize_tuple_struct(Name, usize) -> SerializeTupleStruct
        serialize_tuple_variant(Name, u32, Name, usize) -> SerializeTupleVariant
        serialize_struct(Name, usize) -> SerializeStruct
        serialize_struct_variant(Name, u32, Name, usize) -> SerializeStructVariant
    }

    fn serialize_f32(self, number: f32) -> Result<S::Ok, S::Error> {
        if number.is_finite() {
            self.take()?.serialize_f32(number)
        } else {
            self.serialize_non_finite(number.into())
        }
    }

    fn serialize_f64(self, number: f64) -> Result<S::Ok, S::Error> {
        if number.is_finite() {
            self.take()?.serialize_f64(number)
        } else {
            self.serialize_non_finite(number)
        }
    }

    fn serialize_str(self, text: &str) -> Result<S::Ok, S::Error> {
        let text = if self.is_field_name {
            names::original(text)
        } else {
            text
        };
        self.take()?.serialize_str(text)
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.take()?.collect_str(value)
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.take()?.serialize_none()
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Self::SerializeSeq, S::Error> {
        self.take()?.serialize_seq(len).map(Items)
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Self::SerializeMap, S::Error> {
        Ok(Members {
            inner: self.take()?.serialize_map(len)?,
            // The library knows the length of maps and of a `Struct`.
            is_message: len.is_none(),
        })
    }
}

struct Items<S>(S);

impl<S: SerializeSeq> SerializeSeq for Items<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), S::Error> {
        self.0.serialize_element(&Corrected::value(item))
    }

    fn end(self) -> Result<S::Ok, S::Error> {
        self.0.end()
    }
}

struct Members<S> {
    inner: S,
    is_message: bool,
}

impl<S: SerializeMap> SerializeMap for Members<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), S::Error> {
        let is_field_name = self.is_message;
        self.inner.serialize_key(&Corrected {
            value,
            is_field_name,
        })
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), S::Error> {
        self.inner.serialize_value(&Corrected::value(value))
    }

    fn end(self) -> Result<S::Ok, S::Error> {
        self.inner.end()
    }
}
