//! Runs scenarios on dockerd or swarmd, and keeps the *facts* of each step: the values of its
//! answer by their paths, with placeholders for those that vary between runs.

use std::collections::HashMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::action::{Actions, Compose};
use crate::engine::{Daemon, Engine};
use crate::facts::{self, Facts, MESSAGE};
use crate::normalize::Normalizer;
use crate::recording::Outcome;
use crate::response::Answer;
use crate::scenario::{Scenario, Step};

/// How long a step `ACTION ... TEXT` is repeated. If the text never appears, the scenario ends.
const CONDITION_MAX: Duration = Duration::from_secs(45);
const CONDITION_INTERVAL: Duration = Duration::from_millis(50);

/// The fact of a step whose condition has not become true.
pub(crate) const TIMEOUT: &str = "timeout";

/// Saved answers by their names, as they were received and as facts.
type Saved = HashMap<String, (Value, Facts)>;

/// Runs the scenarios of one file.
pub(crate) struct Runner {
    pub(crate) engine: Engine,
    /// The answers that the first scenario has saved, which all later scenarios can use.
    shared: Option<Saved>,
}

struct Run<'a> {
    engine: &'a Engine,
    actions: Actions<'a>,
    normalizer: Normalizer,
    saved: Saved,
    /// The time at which the scenario has started, for `${start}`.
    start: String,
}

impl Runner {
    pub(crate) fn start(daemon: Daemon) -> Result<Self> {
        Ok(Self { engine: Engine::start(daemon)?, shared: None })
    }

    /// The outcomes of the steps. A timeout or a failed preparation (`- ACTION`) ends the scenario.
    pub(crate) fn run(
        &mut self,
        scenario: &Scenario,
        programs: [Compose; 2],
    ) -> Result<Vec<Outcome>> {
        let engine = &self.engine;
        engine.reset()?;
        let texts =
            vec![(engine.dir().display().to_string(), "<dir>"), (engine.registry(), "<registry>")];
        let mut run = Run {
            engine,
            actions: Actions::new(engine, programs),
            normalizer: Normalizer::new(engine.node().state_dir().display().to_string(), texts),
            saved: self.shared.clone().unwrap_or_default(),
            start: now(),
        };
        let mut outcomes = vec![];
        for step in &scenario.steps {
            let result = run.step(step);
            let (outcome, continues) =
                result.with_context(|| format!("{}: {}", scenario.name, step.line))?;
            outcomes.push(outcome);
            if !continues {
                break;
            }
        }
        self.shared.get_or_insert(run.saved);
        Ok(outcomes)
    }
}

impl Run<'_> {
    /// The outcome of a step, and whether the scenario can continue.
    fn step(&mut self, step: &Step) -> Result<(Outcome, bool)> {
        let start = Instant::now();
        let (answer, all_facts, timed_out) = loop {
            let answer = self.actions.perform(&self.substitute(&step.action))?;
            let facts = self.facts(&answer, step)?;
            let condition = step.condition.as_deref();
            let is_met = condition.is_none_or(|text| contains(&answer, &facts, text));
            if is_met || start.elapsed() > CONDITION_MAX {
                break (answer, facts, !is_met);
            }
            std::thread::sleep(CONDITION_INTERVAL);
        };
        let selected = |facts: &Facts| {
            let mut facts = facts.clone();
            facts::select(&mut facts, &step.selection);
            facts
        };
        let mut facts = selected(&all_facts);
        if step.is_preparation {
            facts.retain(|path, _| path == MESSAGE);
        } else if !step.bases.is_empty() && !answer.is_failure {
            let bases = step.bases.iter().map(|name| {
                let (_, facts) =
                    self.saved.get(name).with_context(|| format!("no answer is named {name}"))?;
                Ok(selected(facts))
            });
            facts = facts::changes_from(&facts, &bases.collect::<Result<Vec<_>>>()?);
        }
        if let Some(phrase) = &step.phrase {
            let has_phrase = answer.document.to_string().contains(phrase);
            facts.insert("phrase".to_owned(), has_phrase.to_string());
        }
        if timed_out {
            facts.insert(TIMEOUT.to_owned(), true.to_string());
        }
        let has_failed = step.is_preparation && step.condition.is_none() && answer.is_failure;
        let outcome = Outcome { line: step.line.clone(), status: answer.status, facts };
        if let Some(name) = &step.name {
            self.saved.insert(name.clone(), (answer.document, all_facts));
        }
        Ok((outcome, !has_failed && !timed_out))
    }

    /// Normalizes an answer and lists its facts. A new ID is first looked up to get its name.
    fn facts(&mut self, answer: &Answer, step: &Step) -> Result<Facts> {
        let mut document = self.normalizer.document(&answer.document);
        if self.normalizer.take_new_id() {
            for object in self.engine.objects()? {
                if object.kind != "volumes"
                    && let Some(name) = object.names.first()
                {
                    self.normalizer.learn(&object.id, name);
                }
            }
            document = self.normalizer.document(&answer.document);
        }
        let mut facts = match &document {
            Value::Null => Facts::new(),
            document => facts::flatten(document),
        };
        if step.selection.iter().any(|pattern| pattern == "names") && !answer.is_failure {
            facts.insert("names".to_owned(), facts::names(&document));
        }
        for (name, value) in &answer.headers {
            facts.insert(format!("header.{name}"), Value::from(&**value).to_string());
        }
        Ok(facts)
    }

    /// Replaces `${NAME}` and `${ANSWER.PATH}`. Other names remain for the shell and for Compose.
    fn substitute(&self, text: &str) -> String {
        let mut pieces = text.split("${");
        let mut replaced = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let parts = piece.split_once('}');
            replaced += &match parts.and_then(|(name, rest)| Some(self.variable(name)? + rest)) {
                Some(piece) => piece,
                None => format!("${{{piece}"),
            };
        }
        replaced
    }

    fn variable(&self, name: &str) -> Option<String> {
        Some(match name {
            "dir" => self.engine.dir().display().to_string(),
            "registry" => self.engine.registry(),
            "address" => self.engine.node().address().to_string(),
            "start" => self.start.clone(),
            "now" => now(),
            _ => {
                // The suffix `:12` selects the short form of an ID.
                let short = name.strip_suffix(":12");
                let (answer, path) = short.unwrap_or(name).split_once('.')?;
                let (document, _) = self.saved.get(answer)?;
                let value = document.pointer(&format!("/{}", path.replace('.', "/")));
                let text = facts::plain(value.unwrap_or(&Value::Null));
                let text = text.trim_end();
                if short.is_some() { text.chars().take(12).collect() } else { text.to_owned() }
            }
        })
    }
}

/// Whether the status or a fact, written as in recordings, contains a text.
fn contains(answer: &Answer, facts: &Facts, text: &str) -> bool {
    let mut lines = facts.iter().map(|(path, value)| format!("{path}: {value}"));
    text == format!("status {}", answer.status) || lines.any(|line| line.contains(text))
}

/// The time as the parameters `since` and `until` need it.
fn now() -> String {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{}.{:09}", time.as_secs(), time.subsec_nanos())
}
