//! Names of the warnings, and the settings that skip them.

/// The settings of a Dockerfile's directive `# check=skip=A,B;error=true`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckOptions {
    /// Names of rules in lower case, or `all`.
    skipped: Vec<String>,
    /// Whether a warning fails the build.
    pub is_error: bool,
}

/// A build check of BuildKit. [`Rule::url`] leads to its documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    ConsistentInstructionCasing,
    CopyIgnoredFile,
    DuplicateStageName,
    ExposeInvalidFormat,
    ExposeProtoCasing,
    FromAsCasing,
    FromPlatformFlagConstDisallowed,
    InvalidBaseImagePlatform,
    InvalidDefaultArgInFrom,
    JSONArgsRecommended,
    LegacyKeyValueFormat,
    MaintainerDeprecated,
    MultipleInstructionsDisallowed,
    NoEmptyContinuation,
    RedundantTargetPlatform,
    ReservedStageName,
    SecretsUsedInArgOrEnv,
    StageNameCasing,
    UndefinedArgInFrom,
    UndefinedVar,
    WorkdirRelativePath,
}

impl Rule {
    /// Its name, such as `UndefinedVar`.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}")
    }

    /// The page that explains it.
    #[must_use]
    pub fn url(self) -> String {
        // The page is the name in kebab case, in which `JSON` is one word.
        let name = self.name().replace("JSON", "Json");
        let mut page = String::new();
        for char in name.chars() {
            if char.is_uppercase() && !page.is_empty() {
                page.push('-');
            }
            page.push(char.to_ascii_lowercase());
        }
        format!("https://docs.docker.com/go/dockerfile/rule/{page}/")
    }
}

impl CheckOptions {
    /// Parses the value of the directive. Unknown settings have no effect.
    pub(crate) fn parse(text: &str) -> Self {
        let mut options = Self::default();
        for setting in text.split(';') {
            match setting.split_once('=') {
                Some((name, value)) if name.trim() == "skip" => {
                    let names = value.split(',').map(|name| name.trim().to_lowercase());
                    options.skipped.extend(names);
                }
                Some((name, value)) if name.trim() == "error" => {
                    options.is_error = value.trim().eq_ignore_ascii_case("true");
                }
                _ => {}
            }
        }
        options
    }

    /// Whether a rule is skipped, by the file or by a comment above the instruction.
    #[must_use]
    pub fn skips(&self, rule: Rule, comments: &[String]) -> bool {
        let name = rule.name().to_lowercase();
        let skipped_by_comments = comments
            .iter()
            .filter_map(|text| text.strip_prefix("check="))
            .map(Self::parse)
            .flat_map(|options| options.skipped);
        let mut skipped = self.skipped.iter().cloned().chain(skipped_by_comments);
        skipped.any(|skipped| skipped == "all" || skipped == name)
    }
}
