//! Reads the table of steps. `story/steps.txt` explains the format.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

/// A set of settings. Bit N stands for entry N of [`Table::settings`].
pub(super) type Settings = u32;

/// The variable in which the commands of the table have the team's command for deployments.
pub(super) const DEPLOY: &str = "$deploy";

#[derive(Debug, Default)]
pub(super) struct Table {
    /// The commands of the first day.
    pub(super) setup: String,
    pub(super) settings: Vec<Setting>,
    pub(super) initial: Settings,
    /// The settings that end with the next deployment.
    transient: Settings,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Default)]
pub(super) struct Setting {
    name: String,
    /// It is added to the price of each step. Restarts are only added to steps that deploy.
    price: Price,
}

/// The harm that the manual announces.
#[derive(Clone, Debug, Default)]
pub(super) struct Price {
    /// The services whose tasks may stop.
    pub(super) restarts: Vec<String>,
    /// The services whose tasks may continue although the plan stops them.
    pub(super) spares: Vec<String>,
    /// The longest time from the first to the last error of a visitor.
    pub(super) errors: Duration,
    /// Whether one further request may fail, because its connection ends with the machine.
    pub(super) cuts: bool,
    /// The kinds of writes that may be lost, back to the last backup.
    pub(super) loses: Vec<String>,
    /// Whether the rows of one second may be lost.
    pub(super) loses_second: bool,
    /// Parts of the warnings that commands may print.
    pub(super) warns: Vec<String>,
    /// Parts of the warnings that a command must print.
    pub(super) says: Vec<String>,
    /// Parts of the findings and notifications that may appear.
    pub(super) finds: Vec<String>,
    /// Part of a question that a deployment may ask, and the command that removes its reason.
    pub(super) asks: Option<(String, String)>,
}

#[derive(Debug, Default)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) index: usize,
    needs: Settings,
    excludes: Settings,
    pub(super) begins: Settings,
    ends: Settings,
    keeps: Settings,
    price: Price,
    pub(super) lines: Vec<(Verb, String)>,
}

/// The way in which the test runs the command of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Run,
    Twice,
    Plan,
    Change,
    Fail,
    Refuse,
    Until,
    Follow,
    Save,
}

impl Step {
    pub(super) fn is_possible(&self, settings: Settings) -> bool {
        settings & self.needs == self.needs && settings & self.excludes == 0
    }

    pub(super) fn after(&self, settings: Settings) -> Settings {
        settings & !self.ends | self.begins
    }

    pub(super) fn deploys(&self) -> bool {
        self.lines.iter().any(|(_, command)| command.contains(DEPLOY))
    }
}

impl Price {
    fn set(&mut self, key: &str, value: &str) -> Result<()> {
        let words = value.split(' ').map(str::to_owned);
        match key {
            "restarts" => self.restarts.extend(words),
            "spares" => self.spares.extend(words),
            "errors" => self.errors = Duration::from_secs(value.trim_end_matches(" s").parse()?),
            "cuts" => self.cuts = true,
            "loses-second" => self.loses_second = true,
            "loses" => self.loses.extend(words),
            "warns" => self.warns.push(value.to_owned()),
            "says" => self.says.push(value.to_owned()),
            "finds" => self.finds.push(value.to_owned()),
            "asks" => {
                let (text, answer) = value.split_once(" => ").context("it lacks ` => COMMAND`")?;
                self.asks = Some((text.to_owned(), answer.to_owned()));
            }
            _ => bail!("unknown key {key:?}"),
        }
        Ok(())
    }
}

impl Table {
    /// The files are no part of the program, so that a new step needs no build.
    pub(super) fn read() -> Result<Self> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("story");
        let read = |name: &str| {
            let path = dir.join(name);
            std::fs::read_to_string(&path).with_context(|| path.display().to_string())
        };
        let mut table = Self { setup: read("setup.sh")?, ..Self::default() };
        table.add(&read("steps.txt")?).context("steps.txt")?;
        Ok(table)
    }

    pub(super) fn add(&mut self, text: &str) -> Result<()> {
        let mut block = "";
        for (number, line) in (1..).zip(text.lines()) {
            let (key, value) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
            if key.is_empty() || key.starts_with('#') {
                continue;
            }
            let result = if line.starts_with(' ') {
                self.set(block, key, value.trim())
            } else {
                block = key;
                self.begin(key, value.to_owned())
            };
            result.with_context(|| format!("line {number}: {line}"))?;
        }
        for step in self.steps.iter_mut().filter(|step| step.deploys()) {
            step.ends |= self.transient & !step.keeps;
        }
        Ok(())
    }

    fn begin(&mut self, block: &str, name: String) -> Result<()> {
        match block {
            "setting" => {
                ensure!(self.settings.len() < Settings::BITS as usize, "too many settings");
                self.settings.push(Setting { name, ..Setting::default() });
            }
            "step" => self.steps.push(Step { name, index: self.steps.len(), ..Step::default() }),
            "omit" => {} // It is for `cargo xtask rules`, like the key `guide`.
            _ => bail!("unknown kind of entry {block:?}"),
        }
        Ok(())
    }

    fn set(&mut self, block: &str, key: &str, value: &str) -> Result<()> {
        match block {
            "setting" => {
                let index = self.settings.len() - 1;
                match (key, value) {
                    ("lasts", "from the start") => self.initial |= 1 << index,
                    ("lasts", "until a deployment") => self.transient |= 1 << index,
                    _ => self.settings[index].price.set(key, value)?,
                }
                Ok(())
            }
            "step" => self.set_in_step(key, value),
            _ => bail!("the line belongs to no entry"),
        }
    }

    fn set_in_step(&mut self, key: &str, value: &str) -> Result<()> {
        let settings = self.settings_named(value);
        let step = self.steps.last_mut().context("a step has begun")?;
        let mut add = |verb| step.lines.push((verb, value.to_owned()));
        match key {
            "guide" => {}
            "needs" => step.needs = settings?,
            "excludes" => step.excludes = settings?,
            "begins" => step.begins = settings?,
            "ends" => step.ends = settings?,
            "keeps" => step.keeps = settings?,
            "run" => add(Verb::Run),
            "twice" => add(Verb::Twice),
            "plan" => add(Verb::Plan),
            "change" => add(Verb::Change),
            "fail" => add(Verb::Fail),
            "refuse" => add(Verb::Refuse),
            "until" => add(Verb::Until),
            "follow" => add(Verb::Follow),
            "save" => add(Verb::Save),
            _ => step.price.set(key, value)?,
        }
        Ok(())
    }

    fn settings_named(&self, names: &str) -> Result<Settings> {
        names.split(' ').try_fold(0, |settings, name| {
            let index = self.settings.iter().position(|setting| setting.name == name);
            Ok(settings | 1 << index.with_context(|| format!("unknown setting {name:?}"))?)
        })
    }

    pub(super) fn step(&self, name: &str) -> Result<&Step> {
        self.steps.iter().find(|step| step.name == name).with_context(|| {
            let names: Vec<&str> = self.steps.iter().map(|step| step.name.as_str()).collect();
            format!("unknown step {name:?}: use {}", names.join(", "))
        })
    }

    fn selected(&self, settings: Settings) -> impl Iterator<Item = &Setting> {
        let all = self.settings.iter().enumerate();
        all.filter(move |(index, _)| settings & 1 << index != 0).map(|(_, setting)| setting)
    }

    /// Whether a step begins a setting that outlasts deployments.
    pub(super) fn adds_setting(&self, step: &Step, settings: Settings) -> bool {
        step.begins & !settings & !self.transient != 0
    }

    pub(super) fn names(&self, settings: Settings) -> Vec<&str> {
        self.selected(settings).map(|setting| setting.name.as_str()).collect()
    }

    /// The price of a step, with that of the settings before and after it.
    pub(super) fn price(&self, step: &Step, settings: Settings) -> Price {
        let mut price = step.price.clone();
        for setting in self.selected(settings | step.begins) {
            price.warns.extend_from_slice(&setting.price.warns);
            price.finds.extend_from_slice(&setting.price.finds);
        }
        for setting in self.selected(settings).filter(|_| step.deploys()) {
            price.restarts.extend_from_slice(&setting.price.restarts);
            price.spares.extend_from_slice(&setting.price.spares);
            price.asks = price.asks.or_else(|| setting.price.asks.clone());
        }
        price.warns.extend_from_slice(&step.price.says);
        price
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_lines_are_rejected() {
        for text in ["step x\n needs a", "step x\n restart web", " run true", "stpe x"] {
            assert!(Table::default().add(text).is_err(), "{text}");
        }
    }
}
