//! Operating system and architecture of nodes and images.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Added to the fit of images with the processor's own architecture, so that they beat 32-bit ones.
const NATIVE_BONUS: u32 = 1000;
/// The level, or number of the variant, of 64-bit ARM. It also runs 32-bit images up to that level.
const ARM_V8: u32 = 8;

/// Operating system and architecture. In a service's placement, an empty field matches any value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Platform {
    /// `x86_64` or `aarch64` of a node, `amd64` or `arm64` of an image.
    pub architecture: String,
    /// Operating system, such as `linux`.
    #[serde(rename = "OS")]
    pub os: String,
    /// Variant of an image's architecture, such as `v7`. Nodes and services have none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

impl Platform {
    /// A platform without a variant.
    #[must_use]
    pub fn new(os: &str, architecture: &str) -> Self {
        Self { architecture: architecture.to_owned(), os: os.to_owned(), variant: String::new() }
    }

    /// The platform that this program was compiled for, named as in images (`amd64`, not `x86_64`).
    #[must_use]
    pub fn current() -> Self {
        let (architecture, variant) = match std::env::consts::ARCH {
            "x86_64" => ("amd64", ""),
            "x86" => ("386", ""),
            "aarch64" => ("arm64", "v8"),
            "arm" => ("arm", "v7"),
            "powerpc64" => ("ppc64le", ""),
            "loongarch64" => ("loong64", ""),
            // Other names (riscv64, s390x) are the same in Go and Rust.
            same => (same, ""),
        };
        Self {
            os: "linux".to_owned(),
            architecture: architecture.to_owned(),
            variant: variant.to_owned(),
        }
    }

    /// Whether an image for the platform `image` runs on this one.
    pub fn can_run(&self, image: &Self) -> bool {
        self.fit(image).is_some()
    }

    /// How well an image for the platform `image` suits this one: `None` if it cannot run, and
    /// otherwise higher is better. As in containerd, 32-bit images rank below native ones on 64-bit
    /// processors, and images without an architecture (old archives) count as native.
    pub fn fit(&self, image: &Self) -> Option<u32> {
        if !image.os.is_empty() && !self.os.eq_ignore_ascii_case(&image.os) {
            return None;
        }
        let (own_arch, own_level) = self.normalized()?;
        let (image_arch, image_level) = image.normalized()?;
        let level_max = match (own_arch.as_str(), image_arch.as_str()) {
            (_, "") => return Some(NATIVE_BONUS),
            _ if own_arch == image_arch => own_level,
            ("amd64", "386") => own_level,
            ("arm64", "arm") => ARM_V8,
            _ => return None,
        };
        let bonus = if own_arch == image_arch { NATIVE_BONUS } else { 0 };
        (image_level <= level_max).then_some(bonus + image_level)
    }

    /// The architecture under its name in Go, and the level: the variant as a number, 7 for `v7`.
    /// Each level also runs programs for lower ones. `None` if the variant is not a number.
    fn normalized(&self) -> Option<(String, u32)> {
        let (architecture, baseline) = go_name_and_baseline(&self.architecture);
        let variant = self.variant.to_ascii_lowercase();
        let level = match variant.strip_prefix('v').unwrap_or(&variant) {
            "" => baseline,
            number => number.parse().ok()?,
        };
        Some((architecture, level))
    }
}

/// The name of an architecture in Go, and the level that applies without a variant.
fn go_name_and_baseline(architecture: &str) -> (String, u32) {
    let name = architecture.to_ascii_lowercase();
    let (name, baseline) = match name.as_str() {
        "x86_64" | "x86-64" => ("amd64", 1),
        "i386" => ("386", 1),
        "aarch64" | "arm64" => ("arm64", ARM_V8),
        "arm" | "armhf" => ("arm", 7),
        "armel" => ("arm", 6),
        other => (other, 1),
    };
    (name.to_owned(), baseline)
}

/// True if both names are the same architecture. The kernel uses `x86_64` and `aarch64`, image
/// indexes use `amd64` and `arm64`. Ignores case.
#[must_use]
pub fn same_architecture(first: &str, second: &str) -> bool {
    let (first_name, _) = go_name_and_baseline(first);
    let (second_name, _) = go_name_and_baseline(second);
    first_name == second_name
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let os = if self.os.is_empty() { "?" } else { &self.os };
        let architecture = if self.architecture.is_empty() { "?" } else { &self.architecture };
        write!(f, "{os}/{architecture}")?;
        if self.variant.is_empty() { Ok(()) } else { write!(f, "/{}", self.variant) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn platform(text: &str) -> Platform {
        let mut parts = text.split('/').map(str::to_owned);
        let mut next = || parts.next().unwrap_or_default();
        Platform { os: next(), architecture: next(), variant: next() }
    }

    #[test]
    fn images_fit_their_own_platform_and_older_ones() {
        // Each list starts with the best image; those after the dash do not run.
        for (own, images) in [
            ("linux/amd64", "linux/amd64 linux/386 - linux/amd64/v3 linux/arm64 windows/amd64"),
            (
                "linux/amd64/v3",
                "linux/x86_64/v3 linux/amd64/v2 linux/amd64 linux/i386 - linux/amd64/v4",
            ),
            (
                "linux/arm64/v8",
                "linux/arm64 linux/arm/v8 linux/arm/v7 linux/armel linux/arm/v5 - linux/arm64/v9 linux/amd64",
            ),
            (
                "linux/arm/v7",
                "linux/arm linux/arm/v6 linux/arm/5 - linux/arm/v8 linux/arm64 linux/386",
            ),
            ("linux/386", "linux/386 - linux/amd64 unknown/unknown"),
        ] {
            let own = platform(own);
            let (compatible, incompatible) = images.split_once(" - ").unwrap();
            let fits: Vec<_> =
                compatible.split(' ').map(|name| own.fit(&platform(name)).unwrap()).collect();
            assert!(fits.is_sorted_by(|better, worse| better > worse), "{own}: {fits:?}");
            for other in incompatible.split(' ') {
                assert!(!own.can_run(&platform(other)), "{own} {other}");
            }
        }
    }

    #[test]
    fn aliases_of_a_platform_have_the_same_fit() {
        let linux = |name: &str| platform(&format!("linux/{name}"));
        for names in [
            &["amd64", "x86_64", "X86-64", "amd64/v1"][..],
            &["386", "i386"],
            &["arm64", "aarch64", "arm64/v8", "arm64/8"],
            &["arm", "armhf", "arm/v7", "arm/7"],
            &["armel", "arm/v6"],
        ] {
            // Two platforms are the same if each runs the other's images natively, with equal fit.
            for name in names {
                let fit = linux(names[0]).fit(&linux(name));
                assert_eq!(fit, linux(name).fit(&linux(names[0])), "{name}");
                assert!(fit >= Some(NATIVE_BONUS), "{name}");
            }
        }
        assert!(linux("amd64").can_run(&platform("")), "an image without a platform runs");
    }

    #[test]
    fn same_architecture_ignores_aliases_and_case() {
        for (first, second, same) in [
            ("x86_64", "amd64", true),
            ("AMD64", "x86_64", true),
            ("aarch64", "arm64", true),
            ("arm64", "amd64", false),
            ("riscv64", "RISCV64", true),
            ("", "amd64", false),
        ] {
            assert_eq!(same_architecture(first, second), same, "{first} {second}");
            assert_eq!(same_architecture(second, first), same, "{second} {first}");
        }
    }
}
