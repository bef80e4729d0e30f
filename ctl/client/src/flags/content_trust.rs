//! Docker's flag `--disable-content-trust`, which concerns its former signing service Notary. Those
//! signatures are never checked, so the flag is only parsed for compatibility, and never read.

use clap::Args;

use crate::flags::parse::boolean;

#[derive(Args, Clone, Debug, Default)]
pub struct ContentTrustFlag {
    /// Only true is possible, because there is no Notary
    #[arg(long = "disable-content-trust", hide = true, value_name = "true")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = only_true)]
    _is_disabled: Option<bool>,
}

fn only_true(text: &str) -> Result<bool, String> {
    if boolean(text)? {
        return Ok(true);
    }
    Err("Notary is not supported: use `swarmctl image sign` and `verify`".to_owned())
}
