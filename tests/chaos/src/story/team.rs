//! Takes one step in the playground, and checks the five promises.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use harness::Finished;

use super::judge::{self, Tasks};
use super::laptop::Laptop;
use super::table::{DEPLOY, Price, Settings, Step, Table, Verb};
use super::visitors::Visitors;
use crate::check::Violation;
use crate::history::{Outcome, RequestKind, Time};

// The names of the promises in reports.
const WORKS: &str = "what works keeps working";
const DATA: &str = "confirmed data is there";
const PLAN: &str = "the plan is what happens";
const REMEDY: &str = "a remedy works";
const QUIET: &str = "a correct setup is quiet";

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which the site must work after a step, and in which its findings must end.
const SETTLE_TIME: Duration = Duration::from_secs(60);
/// The time for a condition of the table.
const CONDITION_TIME: Duration = Duration::from_mins(3);
/// A finding ends up to two minutes after its cause, and its message can take another minute.
const FINDING_DELAY: Duration = Duration::from_mins(3);

pub(super) struct StepResult {
    pub(super) violations: Vec<Violation>,
    /// Whether the step has reached its end, and the site works.
    pub(super) can_continue: bool,
}

pub(super) struct Team<'a> {
    table: &'a Table,
    visitors: Visitors,
    laptop: Laptop,
    epoch: Instant,
    /// The start of the last backup.
    saved: Time,
    /// The numbers of the visitors' requests and of the receiver's bytes that were checked.
    checked_requests: usize,
    checked_messages: usize,
    /// The findings that earlier steps allow, with the end of each step.
    earlier_findings: Vec<(Time, String)>,
    /// These belong to the present step.
    price: Price,
    printed: String,
    violations: Vec<Violation>,
}

impl<'a> Team<'a> {
    pub(super) fn start(
        table: &'a Table,
        dir: &Path,
        epoch: Instant,
        is_aborted: Arc<AtomicBool>,
    ) -> Result<Self> {
        let mut laptop = Laptop::start(dir, epoch, is_aborted)?;
        let setup = laptop.enter(&table.setup)?;
        ensure!(setup.code == 0, "{}", setup.errors);
        let mut team = Self {
            table,
            visitors: Visitors::start(laptop.lab(), epoch)?,
            laptop,
            epoch,
            saved: Time::ZERO,
            checked_requests: 0,
            checked_messages: 0,
            earlier_findings: Vec::new(),
            price: Price::default(),
            printed: String::new(),
            violations: Vec::new(),
        };
        team.resume()?;
        Ok(team)
    }

    pub(super) fn keep_files(&self) -> Result<&str> {
        self.laptop.keep_files()
    }

    pub(super) fn take(&mut self, step: &Step, settings: Settings) -> StepResult {
        self.laptop.note(&format!("\n# {}", step.name));
        self.price = self.table.price(step, settings);
        self.printed.clear();
        let mut result = self.take_and_check(step);
        if result.is_ok() && self.table.adds_setting(step, settings) {
            result = self.survive_crash();
        }
        let now = self.epoch.elapsed();
        self.earlier_findings.extend(self.price.finds.iter().map(|text| (now, text.clone())));
        self.report(WORKS, result.as_ref().err().map(|error| format!("{error:#}")));
        StepResult {
            violations: std::mem::take(&mut self.violations),
            can_continue: result.is_ok(),
        }
    }

    /// Kills a task, because some harm of a setting only shows at the next start.
    fn survive_crash(&mut self) -> Result<()> {
        self.succeed("crash_task")?;
        self.wait(CONDITION_TIME, Self::check_site).context("the site fails after a crash")?;
        self.check_data()?;
        self.checked_requests = self.visitors.visits.lock().requests.len();
        self.price.finds.extend(["requests to www.example.com", "forum_report"].map(str::to_owned));
        Ok(())
    }

    /// Waits until the site works, and excuses all that has happened before.
    fn resume(&mut self) -> Result<()> {
        self.wait(CONDITION_TIME, Self::check_site)?;
        self.check_data()?;
        let mut visits = self.visitors.visits.lock();
        self.checked_requests = visits.requests.len();
        visits.intrusions.clear();
        self.violations.clear();
        Ok(())
    }

    fn report(&mut self, checker: &'static str, messages: impl IntoIterator<Item = String>) {
        for message in messages {
            self.laptop.log(&format!("FAILED {checker}: {message}"));
            if self.violations.iter().all(|earlier| earlier.message != message) {
                self.violations.push(Violation { checker, at: self.epoch.elapsed(), message });
            }
        }
    }

    fn wait(&mut self, time: Duration, check: impl Fn(&mut Self) -> Result<()>) -> Result<()> {
        let start = Instant::now();
        loop {
            let result = check(self);
            if result.is_ok() || start.elapsed() > time || self.laptop.is_aborted() {
                return result;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn take_and_check(&mut self, step: &Step) -> Result<()> {
        let before = self.running_tasks()?;
        for (verb, command) in &step.lines {
            self.take_line(*verb, command)?;
            if command.contains("address=") {
                let first = self.laptop.lab().node(0).address();
                let floating = self.look("echo $address")?.trim().parse();
                *self.visitors.forum.address.lock() = floating.unwrap_or(first);
            }
        }
        let works = self.wait(SETTLE_TIME, Self::check_site).context("the site does not work");
        let after = self.running_tasks()?;
        self.report(WORKS, judge::restarts(&before, &after, &self.price));
        self.check_visitors();
        let unsaid = self.price.says.iter().filter(|text| !self.printed.contains(*text));
        let messages: Vec<_> = unsaid.map(|text| format!("no command has said {text:?}")).collect();
        self.report(WORKS, messages);
        if works.is_err() {
            let overview = self.laptop.enter("swarmctl overview")?.output;
            self.follow(&judge::alarms(&overview, &self.price.finds).concat())?;
            let remedied = self.wait(SETTLE_TIME, Self::check_site);
            self.report(REMEDY, remedied.err().map(|_| "no remedy ends the problem".to_owned()));
            return works;
        }
        self.check_passwords()?;
        self.check_findings()?;
        self.check_data()?;
        // The reason for a question must also end if the deployment has not asked.
        if let Some((_, answer)) = self.price.asks.take() {
            self.laptop.enter(&answer)?;
        }
        Ok(())
    }

    fn take_line(&mut self, verb: Verb, command: &str) -> Result<()> {
        match verb {
            Verb::Run => self.succeed(command).map(drop),
            Verb::Twice | Verb::Plan | Verb::Change => self.change(verb, command),
            Verb::Save => {
                self.saved = self.epoch.elapsed();
                self.succeed(command).map(drop)
            }
            Verb::Fail => {
                let finished = self.enter(command)?;
                ensure!(finished.code != 0, "`{command}` has succeeded");
                self.check_history(command, &finished)?;
                self.follow(error_of(&finished))
            }
            Verb::Refuse => {
                let before = self.tasks("all_tasks")?;
                let finished = self.laptop.enter(command)?;
                ensure!(risk_kinds(&finished).is_some(), "`{command}` was not refused");
                self.printed += &finished.text();
                let after = self.tasks("all_tasks")?;
                let added = judge::missing(&after, &before);
                ensure!(added.is_empty(), "the refused `{command}` has created tasks of {added:?}");
                Ok(())
            }
            Verb::Follow => {
                let output = self.succeed(command)?.output;
                self.follow(&output)
            }
            Verb::Until => {
                self.laptop.note(&format!("until {command}; do sleep 1; done"));
                let line = format!("{command} || exit 1");
                self.wait(CONDITION_TIME, |team| {
                    ensure_success(command, &team.laptop.query(&line)?)
                })
            }
        }
    }

    /// Runs a command, and answers its question. Without a terminal, that is an error about
    /// `--yes` or `--accept`.
    fn enter(&mut self, command: &str) -> Result<Finished> {
        let mut finished = self.laptop.enter(command)?;
        if is_question(&finished)
            && let Some((_, answer)) =
                self.price.asks.take_if(|(text, _)| finished.errors.contains(&*text))
        {
            self.laptop.enter(&answer)?;
            finished = self.laptop.enter(command)?;
        }
        if is_question(&finished) {
            let reasons = judge::alarms(&finished.errors, &self.price.warns).join("\n");
            self.report(QUIET, [format!("`{command}` asks: {reasons}")]);
            let answer = risk_kinds(&finished)
                .map_or("--yes".to_owned(), |kinds| format!("--accept {kinds}"));
            finished = self.laptop.enter(&format!("{command} {answer}"))?;
        }
        self.printed += &finished.text();
        Ok(finished)
    }

    fn succeed(&mut self, command: &str) -> Result<Finished> {
        let finished = self.enter(command)?;
        if finished.code != 0 {
            self.follow(error_of(&finished))?;
        }
        ensure_success(command, &finished)?;
        let mut allowed = self.price.warns.clone();
        allowed.extend(self.price.asks.iter().map(|(text, _)| text.clone()));
        self.report(QUIET, judge::alarms(&finished.errors, &allowed));
        Ok(finished)
    }

    fn change(&mut self, verb: Verb, command: &str) -> Result<()> {
        let preview = format!("{command} --plan");
        let plan = (verb != Verb::Twice).then(|| self.succeed(&preview));
        let plan = plan.transpose()?;
        let before = self.running_tasks()?;
        if verb != Verb::Plan {
            // The moment depends on the length of the script, and so only on the seed.
            let tenths = self.laptop.script_bytes() % 20;
            let killed = format!("kill_after {}.{} {}", tenths / 10, tenths % 10, quoted(command));
            self.printed += &self.laptop.enter(&killed)?.text();
        }
        let finished = self.succeed(command)?;
        let after = self.running_tasks()?;
        let untrue = plan.and_then(|plan| judge::plan(&plan.output, &before, &after, &self.price));
        self.report(PLAN, untrue);
        self.check_history(command, &finished)?;
        if verb != Verb::Plan {
            let all = self.tasks("all_tasks")?;
            self.succeed(command)?;
            let all_after = self.tasks("all_tasks")?;
            let mut changed = judge::missing(&all_after, &all);
            changed.extend(judge::missing(&after, &self.running_tasks()?));
            let message = format!("the repetition of `{command}` has changed tasks of {changed:?}");
            self.report(PLAN, (!changed.is_empty()).then_some(message));
        }
        Ok(())
    }

    /// Runs the first command of a message, and confirms its question.
    fn follow(&mut self, message: &str) -> Result<()> {
        let Some(command) = judge::first_command(message) else { return Ok(()) };
        let mut finished = self.laptop.enter(command)?;
        if is_question(&finished) {
            finished = self.laptop.enter(&format!("{command} --yes"))?;
        }
        self.report(
            REMEDY,
            ensure_success(command, &finished).err().map(|error| error.to_string()),
        );
        Ok(())
    }

    /// The output of a command that only looks, such as a function of `story/setup.sh`.
    fn look(&mut self, command: &str) -> Result<String> {
        let finished = self.laptop.query(command)?;
        ensure_success(command, &finished)?;
        Ok(finished.output)
    }

    fn running_tasks(&mut self) -> Result<Tasks> {
        self.tasks("running_tasks")
    }

    fn tasks(&mut self, function: &str) -> Result<Tasks> {
        let output = self.look(function)?;
        let pairs = output.lines().filter_map(|line| line.split_once(' '));
        Ok(pairs.map(|(id, service)| (id.to_owned(), service.to_owned())).collect())
    }

    fn check_history(&mut self, command: &str, finished: &Finished) -> Result<()> {
        if command.contains(DEPLOY) || command.contains("$rollback") {
            let result = self.look("last_result")?;
            let agrees = (finished.code == 0) == (result.trim() == "succeeded");
            let message = format!("the exit code is {}, but the result {result:?}", finished.code);
            self.report(PLAN, (!agrees).then_some(message));
        }
        Ok(())
    }

    /// The visitors succeed, the right version answers, and all services have their tasks.
    fn check_site(&mut self) -> Result<()> {
        let requests = self.visitors.visits.lock().requests.clone();
        let has_album = !self.look("echo $album")?.trim().is_empty();
        self.visitors.forum.has_album.store(has_album, Ordering::Relaxed);
        // Each kind of request is among these.
        let last = requests.last_chunk::<6>().context("no visitor has had an answer")?;
        if let Some(request) = last.iter().find(|request| request.outcome != Outcome::Done) {
            bail!("a visitor gets {:?}", request.outcome);
        }
        self.look("check_services")?;
        let expected = self.look("echo $served")?;
        let forum = &self.visitors.forum;
        let version = self.laptop.lab().outside(|| forum.call("GET /version", ""))?;
        ensure!(version == expected, "version {version:?} answers instead of {expected:?}");
        self.laptop.lab().outside(|| forum.stored()).map(drop)
    }

    fn check_visitors(&mut self) {
        let mut visits = self.visitors.visits.lock();
        let errors = judge::errors(&visits.requests[self.checked_requests..], &self.price);
        self.checked_requests = visits.requests.len();
        let intrusions = std::mem::take(&mut visits.intrusions);
        drop(visits);
        self.report(WORKS, errors);
        let passwords: BTreeSet<_> = intrusions.into_iter().map(|found| found.request).collect();
        self.report(
            WORKS,
            passwords.iter().map(|kind| format!("/admin opens with {kind} password")),
        );
    }

    fn check_passwords(&mut self) -> Result<()> {
        let current = self.look("login $password")?;
        let leaked = self.look("login $((password - 1))")?;
        self.wait(SETTLE_TIME, |team| {
            let forum = &team.visitors.forum;
            let status = |login| team.laptop.lab().outside(|| forum.staff_status(login));
            ensure!(status(leaked.trim())? == 401, "/admin opens with a replaced password");
            ensure!(status(current.trim())? == 200, "/admin refuses the current password");
            Ok(())
        })?;
        leaked.trim().clone_into(&mut self.visitors.visits.lock().leaked_login);
        Ok(())
    }

    fn check_data(&mut self) -> Result<()> {
        let requests = self.visitors.visits.lock().requests.clone();
        let forum = &self.visitors.forum;
        let stored = self.laptop.lab().outside(|| forum.stored())?;
        self.report(DATA, judge::data(&requests, &stored, self.saved, &self.price));
        // A lost write becomes a plain visit, so that later steps do not report it again.
        for request in &mut self.visitors.visits.lock().requests[..requests.len()] {
            if matches!(request.kind, RequestKind::Write(number) if !stored.contains(&number)) {
                request.kind = RequestKind::Routed;
            }
        }
        Ok(())
    }

    fn check_findings(&mut self) -> Result<()> {
        let now = self.epoch.elapsed();
        let mut allowed = self.price.finds.clone();
        allowed.extend(self.earlier_findings.iter().map(|(_, text)| text.clone()));
        let messages = self.look("messages")?;
        let news =
            judge::notifications(messages.get(self.checked_messages..).unwrap_or(""), &allowed);
        self.checked_messages = messages.len();
        self.report(QUIET, news.iter().map(|text| format!("the receiver has {text}")));

        // The messages above may have arrived long ago, but the overview is from now.
        self.earlier_findings.retain(|(at, _)| *at + FINDING_DELAY > now);
        allowed.truncate(self.price.finds.len());
        allowed.extend(self.earlier_findings.iter().map(|(_, text)| text.clone()));
        let is_quiet = |team: &mut Self| {
            let findings = judge::alarms(&team.look("overview")?, &allowed);
            ensure!(findings.is_empty(), "{}", findings.join("\n"));
            Ok(())
        };
        let Err(findings) = self.wait(SETTLE_TIME, is_quiet) else { return Ok(()) };
        self.report(QUIET, [format!("the overview has {findings}")]);
        self.follow(&findings.to_string())?;
        self.wait(SETTLE_TIME, Self::check_site).context("the site fails after the remedy")?;
        self.wait(SETTLE_TIME, is_quiet).context("the finding remains after its remedy")
    }
}

fn quoted(command: &str) -> String {
    format!("'{}'", command.replace('\'', r"'\''"))
}

/// The message of a failed command, without the warnings and the progress before it.
fn error_of(finished: &Finished) -> &str {
    finished.errors.split_once("\nerror: ").map_or(&finished.errors, |(_, error)| error)
}

fn is_question(finished: &Finished) -> bool {
    let last = finished.errors.lines().last().filter(|_| finished.code != 0);
    last.is_some_and(|line| line.contains("--yes")) || risk_kinds(finished).is_some()
}

/// The kinds of risks for which a command was refused.
fn risk_kinds(finished: &Finished) -> Option<&str> {
    let last = finished.errors.lines().last().filter(|_| finished.code != 0)?;
    last.rsplit_once("--accept ").map(|(_, kinds)| kinds)
}

fn ensure_success(command: &str, finished: &Finished) -> Result<()> {
    let lines: Vec<&str> = finished.errors.lines().collect();
    let last_lines = lines[lines.len().saturating_sub(5)..].join("\n");
    ensure!(finished.code == 0, "`{command}` has exited with {}: {last_lines}", finished.code);
    Ok(())
}
