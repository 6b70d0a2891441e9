//! Options whose value is a keyword or a number.

use std::ffi::OsStr;
use std::str::FromStr;

use clap::builder::{EnumValueParser, PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Arg, Command, Error, ValueEnum};

/// Applies [`super::normalize`] before another parser.
#[derive(Clone)]
pub(crate) struct NormalizingParser<P>(pub(crate) P);

impl<P: TypedValueParser> TypedValueParser for NormalizingParser<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<P::Value, Error> {
        let normal = super::normalize(&value.to_string_lossy());
        // The second call makes the error quote the value as it was typed.
        let parse = |value| self.0.parse_ref(command, argument, value);
        parse(OsStr::new(&normal)).or_else(|_| parse(value))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

/// A parser for one of these keywords.
pub(crate) fn one_of(words: &[&'static str]) -> NormalizingParser<PossibleValuesParser> {
    NormalizingParser(PossibleValuesParser::new(words.iter().copied()))
}

/// A parser for the variants of an enum.
pub(crate) fn enum_parser<E: ValueEnum + Send + Sync>() -> NormalizingParser<EnumValueParser<E>> {
    NormalizingParser(EnumValueParser::new())
}

/// Parses a keyword or a number with its `FromStr`.
pub(crate) fn parse_normalized<T: FromStr>(text: &str) -> Result<T, T::Err> {
    super::normalize(text).parse().or_else(|_| text.parse())
}
