//! Instructions that change the files of the image. A parameter `at` is the current
//! instruction with its lines, to which errors and warnings refer.

use dockerfile::{
    Copy, Error, Instruction, Lines, Located, MountKind, MountOptions, Network, Rule, Run,
};
use types::container_spec::clean_path;

use super::{Evaluator, StageState};
use crate::mode::FileMode;
use crate::plan::history;
use crate::plan::names::{self, Resolved};
use crate::remote::{Remote, RemoteKind};
use crate::step::{CopyStep, Operation, RunStep, Source, Step, StepMount};

/// Directory for secrets whose mount names no target.
const SECRETS: &str = "/run/secrets";

impl Evaluator<'_> {
    /// Finds the files that a copy or mount uses, and evaluates their stage.
    fn resolve_source(
        &mut self,
        state: &StageState,
        at: &Located<Instruction>,
        name: &str,
    ) -> Result<Source, Error> {
        let found = names::source(self.file, self.options, state.index, name);
        Ok(match found.map_err(|problem| Error::new(at.lines, problem))? {
            Resolved::Context(name) => Source::Context(name),
            Resolved::Url(url) => self.remote_context(&url, at.lines)?,
            Resolved::Stage(stage) => self.evaluate_stage(stage)?.files.clone(),
            Resolved::Scratch => Source::Scratch,
            Resolved::Image(name) => {
                let platform = self.options.platform.clone();
                Source::Image(self.request_image(name, &platform, at.lines)?)
            }
        })
    }

    pub(super) fn plan_copy(
        &mut self,
        keyword: &str,
        state: &mut StageState,
        at: &Located<Instruction>,
        copy: &Copy,
    ) -> Result<(), Error> {
        let from = self.resolve_source(state, at, &copy.from)?;
        let sources = self.expand_words(state, at, &copy.sources)?;
        let is_main_context = from == Source::Context(String::new());
        if is_main_context {
            self.check_ignored(at, &sources);
        }
        let mut documents = Vec::new();
        for here_document in &copy.documents {
            let mut content = here_document.content();
            if here_document.expands {
                content = self.expand(state, at, |expander| expander.document(&content))?;
            }
            documents.push((here_document.name.clone(), content));
        }
        let destination = self.expand_word(state, at, &copy.destination)?;
        let mode = self.expand_word(state, at, &copy.mode)?;
        // The mode is only parsed to reject an invalid one before any step runs.
        if !mode.is_empty() {
            FileMode::parse(&mode).map_err(|problem| Error::new(at.lines, problem))?;
        }
        let mut local_copy = CopyStep {
            from,
            sources,
            documents,
            destination: copy_destination(&state.config.working_dir, &destination),
            owner: self.expand_word(state, at, &copy.owner)?,
            mode,
            excluded: copy.excluded.clone(),
            keeps_parents: copy.keeps_parents,
            // By default, `ADD` unpacks local archives, but no downloads.
            unpacks: keyword == "ADD" && copy.unpacks.unwrap_or(true),
        };
        let created_by = history::copy(keyword, &local_copy, &destination);
        let mut copies = Vec::new();
        if keyword == "ADD" {
            let checksum = self.expand_word(state, at, &copy.checksum)?;
            copies = self.take_remote_copies(&mut local_copy, copy, &checksum, at.lines)?;
        }
        if local_copy.sources.is_empty() {
            // Without local sources, the context need not be transferred for this step.
            local_copy.from = Source::Scratch;
        }
        copies.insert(0, local_copy);
        self.add_step(state, at, Operation::Copy(copies), created_by);
        Ok(())
    }

    /// Removes the URLs from the sources of an `ADD`, and returns a copy step for each download.
    fn take_remote_copies(
        &mut self,
        local: &mut CopyStep,
        copy: &Copy,
        checksum: &str,
        lines: Lines,
    ) -> Result<Vec<CopyStep>, Error> {
        let fail = |problem: &str| Error::new(lines, problem);
        let sources = std::mem::take(&mut local.sources);
        let source_count = sources.len() + local.documents.len();
        let mut copies = Vec::new();
        for source in sources {
            let Some(mut remote) =
                Remote::parse(&source, checksum).map_err(|problem| fail(&problem))?
            else {
                local.sources.push(source);
                continue;
            };
            // A download is the only file of its layer, whereas a repository is a whole tree.
            let mut pattern = "*";
            if let RemoteKind::Git(checkout) = &mut remote.kind {
                checkout.keeps_git_directory |= copy.keeps_git_directory;
                pattern = ".";
            }
            copies.push(CopyStep {
                from: self.add_download(remote, lines)?,
                sources: vec![pattern.to_owned()],
                destination: local.destination.clone(),
                owner: local.owner.clone(),
                mode: local.mode.clone(),
                excluded: local.excluded.clone(),
                unpacks: copy.unpacks.unwrap_or(false),
                ..CopyStep::default()
            });
        }
        if !checksum.is_empty() && (source_count != 1 || copies.is_empty()) {
            return Err(fail("--checksum needs a single source, which is a URL"));
        }
        if source_count > 1 && !copies.is_empty() && !local.destination.ends_with('/') {
            return Err(fail("with several sources, the destination must end with a slash"));
        }
        Ok(copies)
    }

    pub(super) fn remote_context(&mut self, url: &str, lines: Lines) -> Result<Source, Error> {
        let remote = Remote::context(url).map_err(|problem| Error::new(lines, problem))?;
        self.add_download(remote, lines)
    }

    /// Adds a step that downloads files, or reuses an identical one.
    fn add_download(&mut self, remote: Remote, lines: Lines) -> Result<Source, Error> {
        let title = format!("[internal] download {}", remote.url);
        let operation = Operation::Fetch(Box::new(remote));
        if let Some(known) = self.steps.iter().position(|step| step.operation == operation) {
            return Ok(Source::Step(known));
        }
        self.usage.add_download(lines)?;
        self.steps.push(Step {
            title: title.into(),
            lines,
            base: Source::Scratch,
            operation,
            // A download belongs to no stage, so these two values are placeholders.
            stage: 0,
            stage_name: String::new(),
            note: None,
        });
        Ok(Source::Step(self.steps.len() - 1))
    }

    /// Warns about sources that `.dockerignore` excludes.
    fn check_ignored(&mut self, at: &Located<Instruction>, sources: &[String]) {
        for source in sources {
            let absolute = absolute_path("/", source);
            let path = absolute.trim_start_matches('/');
            if !path.is_empty() && self.options.ignore.line(path).is_some() {
                let message =
                    format!("Attempting to Copy file {source:?} that is excluded by .dockerignore");
                self.warn(Rule::CopyIgnoredFile, at, message);
            }
        }
    }

    pub(super) fn plan_run(
        &mut self,
        state: &mut StageState,
        at: &Located<Instruction>,
        run: &Run,
    ) -> Result<(), Error> {
        if run.is_insecure && !self.options.allows_insecure {
            let message =
                "security.insecure is not allowed: allow it with `--allow security.insecure`";
            return Err(Error::new(at.lines, message));
        }
        let network = match run.network {
            Network::Default => self.options.network,
            Network::None | Network::Host => run.network,
        };
        if network == Network::Host && !self.options.allows_host_network {
            let message = "network.host is not allowed: allow it with `--allow network.host`";
            return Err(Error::new(at.lines, message));
        }

        let mounts = run
            .mounts
            .iter()
            .map(|mount| self.plan_mount(state, at, mount))
            .collect::<Result<Vec<_>, _>>()?;
        let (args, script) = run.program(&state.shell());
        let step = RunStep {
            args,
            script,
            env: state.scope.env(),
            proxies: state.scope.proxy_env(&self.options.args),
            cwd: state.config.working_dir.clone(),
            user: state.config.user.clone(),
            mounts,
            network,
            hosts: self.options.hosts.clone(),
            platform: state.platform.clone(),
            is_insecure: run.is_insecure,
        };
        // Each step has a copy of all variables, which counts against the size limit of the plan.
        self.usage.add_text(state.scope.bytes(), at.lines)?;
        let created_by = history::run(&step, &state.scope.arguments());
        self.add_step(state, at, Operation::Run(Box::new(step)), created_by);
        Ok(())
    }

    fn plan_mount(
        &mut self,
        state: &StageState,
        at: &Located<Instruction>,
        written: &MountOptions,
    ) -> Result<StepMount, Error> {
        let mut options = written.clone();
        for value in options.values_mut() {
            *value = self.expand_word(state, at, value.as_str())?;
        }
        let fail = |problem: String| Error::new(at.lines, problem);
        let mount = options.mount().map_err(fail)?;
        let mut path = mount.source.clone();
        let mut id = mount.id.clone();
        let base_name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
        let mut target = match mount.kind {
            MountKind::Secret | MountKind::Ssh if mount.target.is_empty() => String::new(),
            _ => absolute_path(&state.config.working_dir, &mount.target),
        };
        if target == "/" {
            let problem = "invalid mount target \"/\": use another target or WORKDIR";
            return Err(fail(problem.to_owned()));
        }
        let is_read_only = mount.is_read_only.unwrap_or(mount.kind == MountKind::Bind);
        match mount.kind {
            MountKind::Cache if id.is_empty() => id.clone_from(&target),
            MountKind::Secret => {
                if id.is_empty() {
                    // The option `source` is an old name of `id`.
                    let source = std::mem::take(&mut path);
                    id = if source.is_empty() { base_name(&target) } else { source };
                }
                if target.is_empty() && mount.env.is_empty() {
                    target = format!("{SECRETS}/{}", base_name(&id));
                }
            }
            MountKind::Ssh if id.is_empty() => "default".clone_into(&mut id),
            MountKind::Bind | MountKind::Cache | MountKind::Tmpfs | MountKind::Ssh => {}
        }
        let has_files = match mount.kind {
            MountKind::Bind => true,
            MountKind::Cache => !mount.from.is_empty(),
            MountKind::Tmpfs | MountKind::Secret | MountKind::Ssh => false,
        };
        let from =
            if has_files { Some(self.resolve_source(state, at, &mount.from)?) } else { None };
        Ok(StepMount {
            kind: mount.kind,
            target,
            path,
            from,
            id,
            env: mount.env.clone(),
            is_read_only,
            is_required: mount.is_required,
            sharing: mount.sharing,
            size_bytes: mount.size_bytes,
            mode: mount.mode,
            uid: mount.uid,
            gid: mount.gid,
        })
    }
}

/// Returns advice for a `RUN` with a here-document of several lines that lacks `set -e`. Any flag
/// of `set` counts as that, and a script with its own `#!` line is exempt.
pub(super) fn missing_set_e_note(instruction: &Instruction) -> Option<&'static str> {
    let Instruction::Run(run) = instruction else { return None };
    let (args, script) = run.program(&[]);
    let text = args.last()?;
    let is_here_document = matches!(&run.documents[..], [only] if only.content() == *text);
    let ignores_errors = script.is_none() && text.lines().count() > 1 && !text.contains("set -");
    (is_here_document && ignores_errors).then_some(
        "note: without `set -e`, only the last command of this script can fail the build",
    )
}

/// Resolves a path from a directory, without `.` and `..`.
pub(super) fn absolute_path(directory: &str, path: &str) -> String {
    let start = if path.starts_with('/') { "" } else { directory };
    clean_path(&format!("{start}/{path}"))
}

/// The destination of a copy. A slash at its end stays, because it marks a directory.
fn copy_destination(directory: &str, path: &str) -> String {
    let absolute = absolute_path(directory, path);
    let is_directory = path.ends_with('/') || matches!(path.rsplit('/').next(), Some("." | ".."));
    if is_directory && absolute != "/" { absolute + "/" } else { absolute }
}
