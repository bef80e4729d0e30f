//! Converts single fields of requests and responses. `field` names the field in errors.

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
pub(crate) fn object<Wire, Domain>(field: &str, message: Option<Wire>) -> Result<Domain, Error>
where
    Domain: TryFrom<Wire, Error = ConvertError>,
{
    Domain::try_from(required(field, message)?).map_err(malformed)
}

/// Parses an ID or another value with a text form.
pub(crate) fn parse<T: FromStr<Err: Display>>(field: &str, text: &str) -> Result<T, Error> {
    text.parse().map_err(|error| Invalid::new(field, error).into())
}

/// Converts the number of a protobuf enum to its domain type.
pub(crate) fn enum_value<Wire, Domain>(field: &str, number: i32) -> Result<Domain, Error>
where
    Wire: TryFrom<i32>,
    Domain: From<Wire>,
{
    let unknown = |_| Error::from(Invalid::new(field, format!("{number} is not a {field}")));
    Wire::try_from(number).map(Domain::from).map_err(unknown)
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
