//! The rules whose violation causes a warning, which BuildKit calls build checks, and the settings
//! that skip them.

/// A rule, spelled as in BuildKit, because `Debug` provides its name.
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
        for letter in name.chars() {
            if letter.is_uppercase() && !page.is_empty() {
                page.push('-');
            }
            page.push(letter.to_ascii_lowercase());
        }
        format!("https://docs.docker.com/go/dockerfile/rule/{page}/")
    }
}

/// The settings of a Dockerfile's directive `# check=skip=A,B;error=true`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckOptions {
    /// Names of rules in lower case, or `all`.
    skipped: Vec<String>,
    /// Whether a warning fails the build.
    pub is_error: bool,
}

impl CheckOptions {
    /// Parses the value of the directive. Unknown settings have no effect.
    pub(crate) fn parse(text: &str) -> Self {
        let mut options = Self::default();
        for setting in text.split(';') {
            match setting.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
                Some(("skip", names)) => {
                    options.skipped.extend(names.split(',').map(|name| name.trim().to_lowercase()));
                }
                Some(("error", value)) => options.is_error = value.eq_ignore_ascii_case("true"),
                _ => {}
            }
        }
        options
    }

    /// Whether the file skips a rule, or one of the `comments` above an instruction (without `#`).
    #[must_use]
    pub fn skips(&self, rule: Rule, comments: &[String]) -> bool {
        let name = rule.name().to_lowercase();
        let directives = comments.iter().filter_map(|text| text.strip_prefix("check="));
        let skipped_by_comments = directives.flat_map(|text| Self::parse(text).skipped);
        let mut skipped = self.skipped.iter().cloned().chain(skipped_by_comments);
        skipped.any(|skipped_name| skipped_name == "all" || skipped_name == name)
    }
}
