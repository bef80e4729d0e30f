//! Docker's flag `--disable-content-trust`. It is only accepted for compatibility, because Notary
//! signatures are never checked.

use clap::Args;

use crate::flags::parse::boolean;

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ContentTrustFlag {
    /// Only true is possible, because there is no Notary
    #[arg(long = "disable-content-trust", hide = true, value_name = "true", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = only_true)]
    _is_disabled: Option<bool>,
}

fn only_true(text: &str) -> Result<bool, String> {
    if boolean(text)? {
        return Ok(true);
    }
    Err("Notary is not supported: use `swarmctl image sign` and `verify`".to_owned())
}
