//! Parses and formats platforms as Docker does.

use types::Platform;

/// Operating systems of images. A build can only run programs in Linux images; for other systems it
/// can only copy cross-compiled files.
const SYSTEMS: [&str; 8] =
    ["linux", "darwin", "freebsd", "netbsd", "openbsd", "wasi", "wasip1", "windows"];

/// The variant as Docker shows it: empty for `arm64/v8`, which is the default of 64-bit ARM.
pub(crate) fn shown_variant(platform: &Platform) -> &str {
    match (platform.architecture.as_str(), platform.variant.as_str()) {
        ("arm64", "v8") => "",
        (_, variant) => variant,
    }
}

/// Formats a platform like `linux/arm/v7`.
pub(crate) fn format_platform(platform: &Platform) -> String {
    match shown_variant(platform) {
        "" => format!("{}/{}", platform.os, platform.architecture),
        variant => format!("{}/{}/{variant}", platform.os, platform.architecture),
    }
}

/// Parses `linux/arm/v7`.
pub fn parse_platform(text: &str) -> Result<Platform, String> {
    let unsupported = || format!("platform {text:?} is not supported: use one like linux/amd64");
    let parts: Vec<&str> = text.split('/').collect();
    let (os, architecture, variant) = match parts[..] {
        [os, architecture] => (os, architecture, ""),
        [os, architecture, variant] => (os, architecture, variant),
        _ => return Err(unsupported()),
    };
    if !SYSTEMS.contains(&os) || architecture.is_empty() {
        return Err(unsupported());
    }
    Ok(Platform { variant: variant.to_owned(), ..Platform::new(os, architecture) })
}
