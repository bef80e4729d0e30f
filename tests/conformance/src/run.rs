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

/// Time limit of a step with the operator `...`, such as `GET /x ... status 200`, which is repeated
/// until the text after it appears. Otherwise, the scenario ends.
const CONDITION_MAX: Duration = harness::TIMEOUT;
const CONDITION_INTERVAL: Duration = Duration::from_millis(50);

/// The fact of a step whose condition has not become true.
pub(crate) const TIMEOUT: &str = "timeout";

/// Saved answers by their names, as they were received and as facts.
type Saved = HashMap<String, (Value, Facts)>;

pub(crate) struct Runner {
    pub(crate) engine: Engine,
    /// The answers that the first scenario has saved, which all later scenarios can use.
    shared: Option<Saved>,
}

struct ScenarioRun<'a> {
    engine: &'a Engine,
    actions: Actions<'a>,
    normalizer: Normalizer,
    saved: Saved,
    start_time: String,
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
        let placeholders =
            vec![(engine.dir().display().to_string(), "<dir>"), (engine.registry(), "<registry>")];
        let state_dir = engine.node().state_dir().display().to_string();
        let mut run = ScenarioRun {
            engine,
            actions: Actions::new(engine, programs),
            normalizer: Normalizer::new(state_dir, placeholders),
            saved: self.shared.clone().unwrap_or_default(),
            start_time: now(),
        };
        let mut outcomes = vec![];
        for step in &scenario.steps {
            let (outcome, continues) =
                run.step(step).with_context(|| format!("{}: {}", scenario.name, step.line))?;
            outcomes.push(outcome);
            if !continues {
                break;
            }
        }
        self.shared.get_or_insert(run.saved);
        Ok(outcomes)
    }
}

impl ScenarioRun<'_> {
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
        let mut facts = self.recorded_facts(step, &answer, &all_facts)?;
        if timed_out {
            facts.insert(TIMEOUT.to_owned(), "true".to_owned());
        }
        let has_failed = step.is_preparation && step.condition.is_none() && answer.is_failure;
        let outcome = Outcome { line: step.line.clone(), status: answer.status, facts };
        if let Some(name) = &step.saved_as {
            self.saved.insert(name.clone(), (answer.document, all_facts));
        }
        Ok((outcome, !has_failed && !timed_out))
    }

    /// The facts that the modifiers of a step keep: those that it selects, without those that equal
    /// its baselines. A preparation only keeps its error message.
    fn recorded_facts(&self, step: &Step, answer: &Answer, all_facts: &Facts) -> Result<Facts> {
        let selected = |facts: &Facts| {
            let mut kept = facts.clone();
            facts::select(&mut kept, &step.selection);
            kept
        };
        let mut facts = selected(all_facts);
        if step.is_preparation {
            facts.retain(|path, _| path == MESSAGE);
        } else if !step.baselines.is_empty() && !answer.is_failure {
            let mut baselines = vec![];
            for name in &step.baselines {
                let (_, saved_facts) =
                    self.saved.get(name).with_context(|| format!("no answer is named {name}"))?;
                baselines.push(selected(saved_facts));
            }
            facts = facts::changes_from(&facts, &baselines);
        }
        if let Some(phrase) = &step.error_phrase {
            let has_phrase = answer.document.to_string().contains(phrase);
            facts.insert("phrase".to_owned(), has_phrase.to_string());
        }
        Ok(facts)
    }

    /// Normalizes an answer and lists its facts. After a new ID, it learns the names and repeats.
    fn facts(&mut self, answer: &Answer, step: &Step) -> Result<Facts> {
        let mut document = self.normalizer.normalize(&answer.document);
        if self.normalizer.take_new_id() {
            for object in self.engine.objects()? {
                if object.kind != "volumes"
                    && let Some(name) = object.names.first()
                {
                    self.normalizer.learn(&object.id, name);
                }
            }
            document = self.normalizer.normalize(&answer.document);
        }
        let mut facts = match &document {
            Value::Null => Facts::new(),
            document => facts::flatten(document),
        };
        // The special selection `names` adds a fact with the names of the objects in a list.
        if step.selection.iter().any(|pattern| pattern == "names") && !answer.is_failure {
            facts.insert("names".to_owned(), facts::names(&document));
        }
        for (name, value) in &answer.headers {
            facts.insert(format!("header.{name}"), Value::from(value.as_str()).to_string());
        }
        Ok(facts)
    }

    /// Replaces `${NAME}` and `${ANSWER.PATH}`. Other names remain for the shell and for Compose.
    fn substitute(&self, text: &str) -> String {
        let mut pieces = text.split("${");
        let mut replaced = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let name_and_rest = piece.split_once('}');
            let expanded = name_and_rest.and_then(|(name, rest)| Some(self.variable(name)? + rest));
            replaced += &expanded.unwrap_or_else(|| format!("${{{piece}"));
        }
        replaced
    }

    fn variable(&self, name: &str) -> Option<String> {
        Some(match name {
            "dir" => self.engine.dir().display().to_string(),
            "registry" => self.engine.registry(),
            "address" => self.engine.node().address().to_string(),
            "start" => self.start_time.clone(),
            "now" => now(),
            _ => match name.strip_suffix(":12") {
                // The suffix selects the short form of an ID, with that many characters.
                Some(reference) => self.saved_value(reference)?.chars().take(12).collect(),
                None => self.saved_value(name)?,
            },
        })
    }

    fn saved_value(&self, reference: &str) -> Option<String> {
        let (answer, path) = reference.split_once('.')?;
        let (document, _) = self.saved.get(answer)?;
        let value = document.pointer(&format!("/{}", path.replace('.', "/")));
        Some(facts::plain(value.unwrap_or(&Value::Null)).trim_end().to_owned())
    }
}

/// Whether `text` is `status CODE` of the answer, or a part of a fact as recordings write it.
fn contains(answer: &Answer, facts: &Facts, text: &str) -> bool {
    let mut lines = facts.iter().map(|(path, value)| format!("{path}: {value}"));
    text == format!("status {}", answer.status) || lines.any(|line| line.contains(text))
}

/// The current time as Docker's API for events and logs needs it in `since` and `until`.
fn now() -> String {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{}.{:09}", time.as_secs(), time.subsec_nanos())
}
