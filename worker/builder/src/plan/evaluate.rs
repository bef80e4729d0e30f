//! Evaluates stages: their base, their variables and their steps.
//!
//! A parameter `at` is the current instruction with its lines, to which errors and warnings refer.

mod files;
mod limits;
mod settings;

use std::collections::BTreeMap;
use std::rc::Rc;

use dockerfile::{
    Dockerfile, Error, Expander, Instruction, Lines, Located, Rule, Unset, Warning, parse_trigger,
};
use image::{ImageConfig, ImageParts};
use types::Platform;
use types::image::Reference;
use types::similar::{proposal, similar};

use super::names::{self, Resolved};
use super::scope::{self, Scope};
use crate::client::Position;
use crate::platform::{format_platform, parse_platform};
use crate::remote::without_login;
use crate::step::{CACHE_LABEL, HistoryEntry, ImageRequest, Operation, PlanOptions, Source, Step};

/// The value of `PATH` if the base image does not set it.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Evaluates the stages that the target needs, each once.
pub(super) struct Evaluator<'a> {
    file: &'a Dockerfile,
    options: &'a PlanOptions,
    images: &'a BTreeMap<ImageRequest, ImageParts>,
    /// Arguments before the first stage.
    pub(super) global_args: Scope,
    /// The arguments before the first stage with their default values, ignoring those of the user.
    default_args: Scope,
    /// The evaluated stages, by their index in the file.
    stages: BTreeMap<usize, Rc<StageState>>,
    pub(super) steps: Vec<Step>,
    /// Images that the caller must fetch before it plans again, with the lines that need them.
    pub(super) missing_images: Vec<(ImageRequest, Lines)>,
    pub(super) warnings: Vec<Warning>,
    /// The size of the plan so far. Adding to it fails at a limit.
    usage: limits::Usage,
}

/// The state of a stage between two instructions.
#[derive(Clone, Debug)]
pub(super) struct StageState {
    index: usize,
    platform: Platform,
    pub(super) files: Source,
    pub(super) config: ImageConfig,
    pub(super) author: String,
    pub(super) history: Vec<HistoryEntry>,
    scope: Scope,
    /// Whether the stage itself has a `CMD`, which `ENTRYPOINT` keeps, unlike an inherited one.
    has_cmd: bool,
    /// Whether this or a base stage has had a `WORKDIR`. Without one, a relative one is warned of.
    has_work_dir: bool,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(
        file: &'a Dockerfile,
        options: &'a PlanOptions,
        images: &'a BTreeMap<ImageRequest, ImageParts>,
    ) -> Self {
        Self {
            file,
            options,
            images,
            global_args: Scope::default(),
            default_args: Scope::default(),
            stages: BTreeMap::new(),
            steps: Vec::new(),
            missing_images: Vec::new(),
            warnings: Vec::new(),
            usage: limits::Usage::default(),
        }
    }

    /// Evaluates the `ARG` instructions before the first stage, without and with the user's values.
    pub(super) fn evaluate_global_args(&mut self) -> Result<(), Error> {
        self.default_args = self.evaluate_args(&BTreeMap::new())?;
        self.global_args = self.evaluate_args(&self.options.args)?;
        Ok(())
    }

    fn evaluate_args(&mut self, user_args: &BTreeMap<String, String>) -> Result<Scope, Error> {
        let predefined = scope::predefined(self.options, None);
        let mut scope = Scope::default();
        for at in &self.file.args {
            let Instruction::Arg(definitions) = &at.value else { continue };
            limits::check_variables(scope.count() + definitions.len(), at.lines)?;
            for (name, default) in definitions {
                let value = match (user_args.get(name), default) {
                    (Some(value), _) => Some(value.clone()),
                    (None, Some(default)) => {
                        let lookup = |name: &str| scope.get(name).or(predefined.get(name)).cloned();
                        let expanded = Expander::new(self.file.escape, &lookup).word(default);
                        Some(expanded.map_err(|problem| Error::new(at.lines, problem))?)
                    }
                    (None, None) => predefined.get(name).cloned(),
                };
                self.usage.add_text(value.as_ref().map_or(0, String::len), at.lines)?;
                scope.declare(name, value);
            }
        }
        Ok(scope)
    }

    /// Evaluates a stage after those that it needs. The `ONBUILD` triggers of its base come first.
    pub(super) fn evaluate_stage(&mut self, index: usize) -> Result<Rc<StageState>, Error> {
        if let Some(known) = self.stages.get(&index) {
            return Ok(Rc::clone(known));
        }
        let stage = &self.file.stages[index];
        self.usage.enter_stage(stage.from.lines)?;
        let mut state = self.initial_state(index)?;
        let inherited = state.history.iter().map(|entry| entry.created_by.len());
        self.usage.add_text(inherited.sum(), stage.from.lines)?;
        for text in std::mem::take(&mut state.config.on_build) {
            let trigger = parse_trigger(&text, stage.from.lines)?;
            self.apply_instruction(&mut state, &trigger)?;
        }
        for instruction in &stage.instructions {
            self.apply_instruction(&mut state, instruction)?;
            let bytes = state.history.last().map_or(0, |entry| entry.created_by.len());
            self.usage.add_text(bytes, instruction.lines)?;
        }
        self.usage.leave_stage();
        let state = Rc::new(state);
        self.stages.insert(index, Rc::clone(&state));
        Ok(state)
    }

    /// The state of a stage before its first instruction.
    fn initial_state(&mut self, index: usize) -> Result<StageState, Error> {
        let from = &self.file.stages[index].from;
        let base_name = self.expand_in_from(&from.value.base, from)?;
        self.check_default_base(from);
        if base_name.is_empty() {
            let problem = format!("base name ({}) should not be blank", from.value.base);
            return Err(Error::new(from.lines, problem));
        }
        let platform = match self.expand_in_from(&from.value.platform, from)?.as_str() {
            "" => self.options.platform.clone(),
            text => parse_platform(text).map_err(|problem| Error::new(from.lines, problem))?,
        };
        let mut state = StageState {
            index,
            platform: platform.clone(),
            files: Source::Scratch,
            config: ImageConfig::default(),
            author: String::new(),
            history: Vec::new(),
            scope: Scope::default(),
            has_cmd: false,
            has_work_dir: false,
        };
        // The configuration of a base image or stage replaces this.
        "/".clone_into(&mut state.config.working_dir);
        match names::base(self.file, self.options, index, &base_name) {
            Resolved::Stage(base) => {
                let inherited = StageState::clone(&*self.evaluate_stage(base)?);
                return Ok(StageState { index, has_cmd: false, ..inherited });
            }
            Resolved::Scratch => {}
            Resolved::Context(name) => state.files = Source::Context(name),
            Resolved::Url(url) => state.files = self.remote_context(&url, from.lines)?,
            Resolved::Image(name) => {
                let request = self.request_image(name, &platform, from.lines)?;
                if let Some(parts) = self.images.get(&request) {
                    state.config = parts.config.clone();
                    // This label describes the steps of the base image, not those of this build.
                    state.config.labels.remove(CACHE_LABEL);
                    state.author.clone_from(&parts.author);
                }
                state.files = Source::Image(request);
            }
        }
        if !state.config.env.iter().any(|variable| variable.starts_with("PATH=")) {
            state.config.env.insert(0, format!("PATH={DEFAULT_PATH}"));
        }
        for variable in &state.config.env {
            let (name, value) = variable.split_once('=').unwrap_or((variable, ""));
            state.scope.set(name, value.to_owned());
        }
        Ok(state)
    }

    /// Returns the request for an image, and adds it to `missing_images` unless the image is known.
    fn request_image(
        &mut self,
        name: String,
        platform: &Platform,
        lines: Lines,
    ) -> Result<ImageRequest, Error> {
        if let Err(problem) = name.parse::<Reference>() {
            let message = format!("failed to parse stage name {name:?}: {problem}");
            return Err(Error::new(lines, message));
        }
        let request = ImageRequest { name, platform: format_platform(platform) };
        if !self.images.contains_key(&request) {
            self.missing_images.push((request.clone(), lines));
        }
        Ok(request)
    }

    fn expand_in_from<T>(&mut self, text: &str, from: &Located<T>) -> Result<String, Error> {
        let predefined = scope::predefined(self.options, None);
        let lookup = |name: &str| self.global_args.get(name).or(predefined.get(name)).cloned();
        let mut expander = Expander::new(self.file.escape, &lookup);
        let word = expander.word(text);
        for Unset(name) in expander.unset {
            if !self.global_args.is_declared(&name) {
                let known = self.global_args.names().chain(predefined.keys().map(String::as_str));
                let hint = proposal(&name, known);
                let message = format!("FROM argument '{name}' is not declared{hint}");
                self.warn(Rule::UndefinedArgInFrom, from, message);
            }
        }
        word.map_err(|problem| Error::new(from.lines, problem))
    }

    /// Warns if `FROM` only names a valid image when the user passes build arguments.
    fn check_default_base(&mut self, from: &Located<dockerfile::From>) {
        let base = &from.value.base;
        let predefined = scope::predefined(self.options, None);
        let lookup = |name: &str| self.default_args.get(name).or(predefined.get(name)).cloned();
        let expanded = Expander::new(self.file.escape, &lookup).word(base);
        let is_invalid = expanded.is_ok_and(|name| name.parse::<Reference>().is_err());
        if base.contains('$') && is_invalid {
            let message =
                format!("Default value for ARG {base} results in empty or invalid base image name");
            self.warn(Rule::InvalidDefaultArgInFrom, from, message);
        }
    }

    fn warn<T>(&mut self, rule: Rule, at: &Located<T>, message: String) {
        if !self.file.check.skips(rule, &at.comments) {
            self.warnings.push(Warning { rule, message, lines: at.lines });
        }
    }

    /// Expands words of an instruction with the variables before it.
    fn expand(
        &mut self,
        state: &StageState,
        at: &Located<Instruction>,
        expansion: impl FnOnce(&mut Expander<'_>) -> Result<String, String>,
    ) -> Result<String, Error> {
        let lookup = |name: &str| state.scope.get(name).cloned();
        let mut expander = Expander::new(self.file.escape, &lookup);
        let result = expansion(&mut expander);
        for Unset(name) in expander.unset {
            if self.warnings.len() < limits::WARNINGS_MAX && !state.scope.is_declared(&name) {
                let hint = similar(&name, state.scope.names())
                    .map_or_else(String::new, |known| format!(" (did you mean ${known}?)"));
                let message = format!("Usage of undefined variable '${name}'{hint}");
                self.warn(Rule::UndefinedVar, at, message);
            }
        }
        let text = result.map_err(|problem| Error::new(at.lines, problem))?;
        self.usage.add_text(text.len(), at.lines)?;
        Ok(text)
    }

    fn expand_word(
        &mut self,
        state: &StageState,
        at: &Located<Instruction>,
        text: &str,
    ) -> Result<String, Error> {
        self.expand(state, at, |expander| expander.word(text))
    }

    fn expand_words(
        &mut self,
        state: &StageState,
        at: &Located<Instruction>,
        texts: &[String],
    ) -> Result<Vec<String>, Error> {
        texts.iter().map(|text| self.expand_word(state, at, text)).collect()
    }

    /// Adds a step to a stage, and its entry to the history. Its title hides passwords in URLs.
    fn add_step(
        &mut self,
        state: &mut StageState,
        at: &Located<Instruction>,
        operation: Operation,
        created_by: String,
    ) {
        let index = self.steps.len();
        let name = self.file.stages[state.index].from.value.name.clone();
        let title = at.title();
        let words: Vec<String> = title.split(' ').map(without_login).collect();
        self.steps.push(Step {
            title: words.join(" ").into(),
            note: files::missing_set_e_note(&at.value),
            lines: at.lines,
            base: std::mem::replace(&mut state.files, Source::Step(index)),
            operation,
            stage: state.index,
            stage_name: name.unwrap_or_else(|| format!("stage-{}", state.index)),
        });
        state.history.push(HistoryEntry { created_by, step: Some(index) });
    }

    /// Completes the titles of the steps with their numbers, as in `[build 2/3] RUN make`.
    pub(super) fn add_positions_to_titles(&mut self) {
        // Totals and numbers start at 1, because `FROM` is the first instruction and has no step.
        let mut totals: BTreeMap<usize, usize> = BTreeMap::new();
        let is_instruction = |step: &Step| !matches!(step.operation, Operation::Fetch(_));
        for step in self.steps.iter().filter(|step| is_instruction(step)) {
            *totals.entry(step.stage).or_insert(1) += 1;
        }
        let mut last_numbers: BTreeMap<usize, usize> = BTreeMap::new();
        for step in self.steps.iter_mut().filter(|step| is_instruction(step)) {
            let number = last_numbers.entry(step.stage).or_insert(1);
            *number += 1;
            step.title.position = Some(Position {
                stage: (self.file.stages.len() > 1).then(|| step.stage_name.clone()),
                number: *number,
                total: totals[&step.stage],
            });
        }
    }
}
