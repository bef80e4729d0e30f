//! Reads the fields of requests. The `proto` crate converts the objects.

use std::fmt::Display;
use std::str::FromStr;

use control_api::{Error, Invalid};
use proto::ConvertError;
use types::Version;
use types::filter::Filter;

pub(crate) fn required<T>(field: &str, value: Option<T>) -> Result<T, Error> {
    value.ok_or_else(|| Invalid::new(field, "is missing").into())
}

/// Converts a required message to an object.
pub(crate) fn object<T, M>(field: &str, message: Option<M>) -> Result<T, Error>
where
    T: TryFrom<M, Error = ConvertError>,
{
    T::try_from(required(field, message)?).map_err(malformed)
}

/// Parses an ID or another value with a text form.
pub(crate) fn parse<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, Error> {
    text.parse().map_err(|error| Invalid::new(field, error).into())
}

/// Converts the number of the protobuf enum `M` to the domain type `T`.
pub(crate) fn enum_value<M, T>(field: &str, number: i32) -> Result<T, Error>
where
    M: TryFrom<i32>,
    T: From<M>,
{
    let value = M::try_from(number).map(T::from);
    value.map_err(|_| Invalid::new(field, format!("{number} is not a {field}")).into())
}

/// Reports a message that cannot be converted as an invalid field of the request.
pub(crate) fn malformed(error: ConvertError) -> Error {
    Invalid::new(error.field, error.problem).into()
}

pub(crate) fn filters(messages: Vec<proto::control::Filter>) -> Vec<Filter> {
    messages.into_iter().map(Into::into).collect()
}

/// The version on which an update is based.
pub(crate) fn version(index: u64) -> Version {
    Version { index }
}

/// The text forms of IDs or addresses.
pub(crate) fn texts<T: ToString>(values: &[T]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}
