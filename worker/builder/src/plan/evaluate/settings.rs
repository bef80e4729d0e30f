//! Dispatches all instructions, and evaluates those that change the configuration of the image. A
//! parameter `at` is the current instruction with its lines, to which errors and warnings refer.

use dockerfile::{Command, Error, Instruction, Located, Rule};
use types::container_spec::Signal;

use super::{Evaluator, StageState, limits};
use crate::plan::{history, ports, scope};
use crate::step::{HistoryEntry, Operation};

const SHELL_DEFAULT: [&str; 2] = ["/bin/sh", "-c"];

impl StageState {
    /// The program that runs commands in shell form.
    pub(super) fn shell(&self) -> Vec<String> {
        match self.config.shell.as_slice() {
            [] => SHELL_DEFAULT.map(str::to_owned).to_vec(),
            shell => shell.to_vec(),
        }
    }

    /// Adds an entry without a layer to the image history.
    fn record(&mut self, created_by: String) {
        self.history.push(HistoryEntry { created_by, step: None });
    }

    fn set_env(&mut self, name: &str, value: &str) {
        let prefix = format!("{name}=");
        let variable = prefix.clone() + value;
        // An image can set a variable twice. The last value applies, so that one is replaced.
        let mut variables = self.config.env.iter_mut();
        match variables.rfind(|old| old.starts_with(&prefix)) {
            Some(old) => *old = variable,
            None => self.config.env.push(variable),
        }
        self.scope.set(name, value.to_owned());
    }
}

impl Evaluator<'_> {
    pub(super) fn apply_instruction(
        &mut self,
        state: &mut StageState,
        at: &Located<Instruction>,
    ) -> Result<(), Error> {
        match &at.value {
            Instruction::Add(copy) => self.plan_copy("ADD", state, at, copy)?,
            Instruction::Copy(copy) => self.plan_copy("COPY", state, at, copy)?,
            Instruction::Run(run) => self.plan_run(state, at, run)?,
            Instruction::WorkDir(path) => self.set_work_dir(state, at, path)?,
            Instruction::Arg(definitions) => self.declare_args(state, at, definitions)?,
            Instruction::Env { pairs, .. } => {
                limits::check_variables(state.scope.count() + pairs.len(), at.lines)?;
                let pairs = self.expand_pairs(state, at, pairs)?;
                for (name, value) in &pairs {
                    state.set_env(name, value);
                }
                state.record(history::assignments("ENV", &pairs));
            }
            Instruction::Label { pairs, .. } => {
                let pairs = self.expand_pairs(state, at, pairs)?;
                state.record(history::assignments("LABEL", &pairs));
                state.config.labels.extend(pairs);
            }
            Instruction::Cmd(command) => {
                state.config.cmd = self.command_args(state, at, command);
                state.has_cmd = true;
                state.record(history::quoted("CMD", &state.config.cmd));
            }
            Instruction::Entrypoint(command) => {
                state.config.entrypoint = self.command_args(state, at, command);
                if !state.has_cmd {
                    // The inherited `CMD` was meant for the old entrypoint, so it is dropped.
                    state.config.cmd.clear();
                }
                state.record(history::quoted("ENTRYPOINT", &state.config.entrypoint));
            }
            Instruction::Expose(texts) => self.expose(state, at, texts)?,
            Instruction::Healthcheck(check) => {
                state.config.healthcheck = Some((**check).clone());
                state.record(history::healthcheck(check));
            }
            Instruction::Maintainer(author) => {
                state.author.clone_from(author);
                state.record(format!("MAINTAINER {author}"));
            }
            Instruction::OnBuild(trigger) => state.config.on_build.push(trigger.clone()),
            Instruction::Shell(shell) => {
                state.config.shell.clone_from(shell);
                state.record(history::list("SHELL", shell));
            }
            Instruction::StopSignal(text) => {
                let signal = self.expand_word(state, at, text)?;
                if signal.parse::<Signal>().is_err() {
                    return Err(Error::new(at.lines, format!("invalid signal: {signal}")));
                }
                state.record(format!("STOPSIGNAL {signal}"));
                state.config.stop_signal = signal;
            }
            Instruction::User(text) => {
                state.config.user = self.expand_word(state, at, text)?;
                state.record(format!("USER {}", state.config.user));
            }
            Instruction::Volume(paths) => {
                let paths = self.expand_words(state, at, paths)?;
                state.record(history::list("VOLUME", &paths));
                insert_all(&mut state.config.volumes, paths);
            }
        }
        Ok(())
    }

    /// The arguments of `CMD` or `ENTRYPOINT`. Warns about the shell form with the default shell,
    /// which would receive the signals that are meant for the program.
    fn command_args(
        &mut self,
        state: &StageState,
        at: &Located<Instruction>,
        command: &Command,
    ) -> Vec<String> {
        if matches!(command, Command::Shell(_)) && state.config.shell.is_empty() {
            let keyword = at.keyword.to_uppercase();
            let message = format!(
                "JSON arguments recommended for {keyword} to prevent unintended behavior related to OS \
                 signals"
            );
            self.warn(Rule::JSONArgsRecommended, at, message);
        }
        command.with_shell(&state.shell())
    }

    fn expand_pairs(
        &mut self,
        state: &StageState,
        at: &Located<Instruction>,
        pairs: &[(String, String)],
    ) -> Result<Vec<(String, String)>, Error> {
        pairs
            .iter()
            .map(|(name, value)| {
                let name = self.expand_word(state, at, name)?;
                Ok((name, self.expand_word(state, at, value)?))
            })
            .collect()
    }

    /// A value comes from the user, or else the default, a global argument or a predefined one.
    fn declare_args(
        &mut self,
        state: &mut StageState,
        at: &Located<Instruction>,
        definitions: &[(String, Option<String>)],
    ) -> Result<(), Error> {
        let stage_name = self.file.stages[state.index].from.value.name.clone();
        let predefined = scope::predefined(self.options, stage_name.as_deref());
        limits::check_variables(state.scope.count() + definitions.len(), at.lines)?;
        let mut values = Vec::new();
        for (name, default) in definitions {
            let value = match (self.options.args.get(name), default) {
                (Some(value), _) => Some(value.clone()),
                (None, Some(default)) => Some(self.expand_word(state, at, default)?),
                (None, None) => {
                    self.global_args.get(name).or_else(|| predefined.get(name)).cloned()
                }
            };
            values.push((name.clone(), value));
        }
        let shown = values
            .iter()
            .map(|(name, value)| (name, value.as_ref().map(|text| scope::redacted(name, text))));
        state.record(history::pairs("ARG", shown));
        for (name, value) in values {
            state.scope.declare(&name, value);
        }
        Ok(())
    }

    fn expose(
        &mut self,
        state: &mut StageState,
        at: &Located<Instruction>,
        texts: &[String],
    ) -> Result<(), Error> {
        // The history has the arguments in sorted order, as in BuildKit.
        let mut texts = texts.to_vec();
        texts.sort_unstable();
        let mut words = Vec::new();
        for text in &texts {
            let expanded = self.expand_word(state, at, text)?;
            // A variable can contain several ports.
            words.extend(expanded.split_whitespace().map(str::to_owned));
        }
        let (ports, warnings) =
            ports::parse(&words).map_err(|problem| Error::new(at.lines, problem))?;
        for (rule, message) in warnings {
            self.warn(rule, at, message);
        }
        state.record(history::list("EXPOSE", &ports));
        insert_all(&mut state.config.exposed_ports, ports);
        Ok(())
    }

    fn set_work_dir(
        &mut self,
        state: &mut StageState,
        at: &Located<Instruction>,
        text: &str,
    ) -> Result<(), Error> {
        let mut path = self.expand_word(state, at, text)?;
        if !path.starts_with('/') {
            if !state.has_work_dir {
                let message = format!(
                    "Relative workdir {path:?} can have unexpected results if the base image changes"
                );
                self.warn(Rule::WorkdirRelativePath, at, message);
            }
            path = super::files::absolute_path(&state.config.working_dir, &path);
        }
        state.has_work_dir = true;
        state.config.working_dir.clone_from(&path);
        let created_by = format!("WORKDIR {path}");
        // The root directory always exists, so no step has to create it.
        if path.trim_matches('/').is_empty() {
            state.record(created_by);
            return Ok(());
        }
        let user = state.config.user.clone();
        let operation = Operation::WorkDir { path, user };
        self.add_step(state, at, operation, created_by);
        Ok(())
    }
}

/// Adds values to a sorted list without duplicates.
fn insert_all(set: &mut Vec<String>, values: Vec<String>) {
    set.extend(values);
    set.sort_unstable();
    set.dedup();
}
