//! Converts between the struct of a task and the arguments in its [message](super::envelope).

use std::any::type_name;
use std::borrow::Cow;
use std::collections::BTreeMap;

use althing_engine_api::{Error, ErrorKind};
use serde::de::value::MapDeserializer;
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, forward_to_deserialize_any};
use serde_json::value::{RawValue, to_raw_value};

use super::Task;
use super::envelope::name_in;
use super::exact::RequireExact;

const TOO_MANY_ARGUMENTS_MESSAGE: &str = "too many arguments have no name";

/// A task whose arguments are not decoded yet.
#[derive(Deserialize)]
pub(super) struct UndecodedTask<'a> {
    #[serde(borrow)]
    task: Cow<'a, str>,
    #[serde(borrow)]
    args: Vec<&'a RawValue>,
    #[serde(borrow)]
    kwargs: &'a RawValue,
}

impl UndecodedTask<'_> {
    pub(super) fn name(&self) -> &str {
        name_in(&self.task)
    }
}

/// Returns the name of the task in a message's body, and its arguments as in `7, to="a"`.
pub fn describe(body: &[u8]) -> Option<(String, String)> {
    let UndecodedTask { task, args, kwargs } = serde_json::from_slice(body).ok()?;
    let named = BTreeMap::<String, &RawValue>::deserialize(kwargs).ok()?;
    let named = named.iter().map(|(name, value)| format!("{name}={value}"));
    let arguments = Vec::from_iter(args.iter().map(ToString::to_string).chain(named));
    Some((name_in(&task).to_owned(), arguments.join(", ")))
}

pub(super) fn encode<T: Task>(task: &T) -> Result<String, Error> {
    arguments_as_json(task).map(|fields| encode_call(T::NAME, &fields))
}

/// Returns the body of the task `name`, whose arguments are the JSON object `fields`.
pub(crate) fn encode_call(name: &str, fields: &str) -> String {
    let name = serde_json::Value::from(name);
    format!(r#"{{"task":{name},"args":[],"kwargs":{fields}}}"#)
}

pub(crate) fn arguments_as_json<T: Task>(task: &T) -> Result<String, Error> {
    let invalid = |fault| Error::new(ErrorKind::Input, format!("the task `{}` {fault}", T::NAME));
    let json = serde_json::to_string(task)
        .and_then(|json| require_exact(task, &json).map(|()| json))
        .map_err(|error| invalid("has no form in JSON").with_source(error))?;

    let fields = if json == "null" && size_of::<T>() == 0 { "{}".to_owned() } else { json };
    if !fields.starts_with('{') {
        return Err(invalid("has no named fields").with_hint("put the value in a struct's field"));
    }
    Ok(fields)
}

/// Fails for a value that would not arrive equal.
pub(super) fn to_exact_json(
    value: &(impl Serialize + ?Sized),
) -> serde_json::Result<Box<RawValue>> {
    let json = to_raw_value(value)?;
    require_exact(value, json.get()).map(|()| json)
}

/// Only a `null` in the value's JSON can hide a loss.
fn require_exact(value: &(impl Serialize + ?Sized), json: &str) -> serde_json::Result<()> {
    if json.contains("null") {
        value.serialize(RequireExact)?;
    }
    Ok(())
}

/// Passes the path of each field that `T` lacks to `unknown`.
pub(super) fn decode<T: Task>(
    body: &[u8],
    unknown: &mut dyn FnMut(String),
) -> serde_json::Result<T> {
    let task = serde_json::from_slice::<UndecodedTask<'_>>(body)?;
    serde_ignored::deserialize(task, |path| unknown(path.to_string()))
}

/// Binds the arguments as Python does: those without a name are the first fields.
impl<'de> Deserializer<'de> for UndecodedTask<'de> {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> serde_json::Result<V::Value> {
        if !self.args.is_empty() {
            return Err(Self::Error::custom(TOO_MANY_ARGUMENTS_MESSAGE));
        }
        self.kwargs.deserialize_map(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: &'static [&'static str],
        visitor: V,
    ) -> serde_json::Result<V::Value> {
        if self.args.is_empty() {
            return self.kwargs.deserialize_map(visitor);
        }

        let named = BTreeMap::<String, &RawValue>::deserialize(self.kwargs)?;
        let unnamed = self.args.into_iter().enumerate();
        visitor.visit_map(Arguments {
            unnamed: Some(MapDeserializer::new(unnamed)),
            named: MapDeserializer::new(named.into_iter()),
        })
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> serde_json::Result<V::Value> {
        #[derive(Deserialize)]
        struct NoFields {}
        NoFields::deserialize(self).and_then(|_| visitor.visit_unit())
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> serde_json::Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> serde_json::Result<V::Value> {
        self.kwargs.deserialize_enum(name, variants, visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit seq tuple tuple_struct map identifier ignored_any
    }
}

/// Gives serde the position of an unnamed argument, because its list of names includes aliases.
struct Arguments<U, N> {
    /// `None` after the last.
    unnamed: Option<U>,
    named: N,
}

impl<'de, U: MapAccess<'de>, N: MapAccess<'de, Error = U::Error>> MapAccess<'de>
    for Arguments<U, N>
{
    type Error = U::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, U::Error> {
        self.unnamed.take_if(|unnamed| unnamed.size_hint() == Some(0));
        match &mut self.unnamed {
            Some(unnamed) => unnamed.next_key_seed(seed),
            None => self.named.next_key_seed(seed),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, U::Error> {
        // A struct skips the value of a position for which it has no field.
        let is_skipped = type_name::<S::Value>() == type_name::<IgnoredAny>();
        match &mut self.unnamed {
            Some(_) if is_skipped => Err(U::Error::custom(TOO_MANY_ARGUMENTS_MESSAGE)),
            Some(unnamed) => unnamed.next_value_seed(seed),
            None => self.named.next_value_seed(seed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode<T: Task>(body: &[u8]) -> serde_json::Result<T> {
        super::decode(body, &mut |path| panic!("{path} is unknown"))
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Mail {
        #[serde(alias = "purchase")]
        order: u64,
        to: Option<String>,
    }

    #[derive(Serialize, Deserialize)]
    struct Bare;

    #[derive(Serialize, Deserialize)]
    struct Unnamed(u64);

    impl Task for Mail {
        const NAME: &str = "mail";
    }

    impl Task for Bare {
        const NAME: &str = "bare";
    }

    impl Task for Unnamed {
        const NAME: &str = "unnamed";
    }

    #[test]
    fn arguments_bind_by_position_and_by_name() {
        let mail = |to: Option<&str>| Some(Mail { order: 7, to: to.map(str::to_owned) });
        for (args, kwargs, expected) in [
            ("[]", r#"{"to":"ann","order":7}"#, mail(Some("ann"))),
            ("[7]", r#"{"to":"ann"}"#, mail(Some("ann"))),
            (r#"[7,"ann"]"#, "{}", mail(Some("ann"))),
            ("[7]", "{}", mail(None)),
            ("[7]", r#"{"order":8}"#, None),
            (r#"[7,"ann",1]"#, "{}", None),
        ] {
            let body = format!(r#"{{"task":"mail","args":{args},"kwargs":{kwargs}}}"#);
            assert_eq!(decode(body.as_bytes()).ok(), expected, "{body}");
        }
    }

    #[test]
    fn a_float_arrives_unchanged_or_is_refused() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Plot {
            points: Vec<Option<f64>>,
        }

        impl Task for Plot {
            const NAME: &str = "plot";
        }

        let exact = Plot { points: vec![Some(985.690_694_632_869_5), None] };
        assert_eq!(decode(encode(&exact).expect("it is finite").as_bytes()).ok(), Some(exact));
        for point in [f64::NAN, f64::INFINITY] {
            encode(&Plot { points: vec![Some(point)] }).expect_err("it would arrive as `None`");
        }
    }

    #[tokio::test]
    async fn a_task_replaces_only_its_own_calls() -> Result<(), Error> {
        let client = althing_client::Client::with_engine(althing_engines_memory::private_memory());
        let tasks = crate::tasks::Tasks::new(&client, "work");
        tasks.send(&Mail { order: 7, to: None }).replacing("7").await?;
        for expected in [0, 1] {
            assert_eq!(tasks.send(&Bare).replacing("7").await?.replaced, expected);
        }
        assert!(tasks.send(&Bare).replacing("7").key("7").await.is_err());
        Ok(())
    }

    #[test]
    fn a_task_has_named_fields_or_none() {
        let body = encode(&Bare).expect("it has no fields");
        assert_eq!(body, r#"{"task":"bare","args":[],"kwargs":{}}"#);
        assert!(decode::<Bare>(body.as_bytes()).is_ok());
        assert_eq!(encode(&Unnamed(7)).expect_err("it is refused").kind(), ErrorKind::Input);
    }
}
