//! The shapes of requests and responses, and the cases that combine them.

use std::fmt;

use anyhow::{Context, Result};
use harness::Random;

use crate::files;

/// The parts that can occur several times in a case: `header` is a header of the request, and
/// `response` one of the response.
const REPEATABLE: [&str; 2] = ["header", "response"];
const SEPARATOR: &str = " && ";

/// One property of a request or response: a line `PART VALUE`, such as `method PUT`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    pub(super) part: String,
    value: String,
    /// Why our proxy differs from nginx and Traefik for this shape, if it does.
    pub(super) reason: Option<String>,
}

impl Shape {
    pub(super) fn new(part: &str, value: &str) -> Self {
        Self { part: part.to_owned(), value: value.to_owned(), reason: None }
    }
}

/// One request with its response. Parts for which it has no shape keep their defaults.
#[derive(Clone)]
pub(super) struct Case<'a> {
    pub(super) shapes: Vec<&'a Shape>,
}

/// Reads the shapes, which are grouped by part. A line `  why REASON` belongs to the one above it.
pub(super) fn read(file: &str) -> Result<Vec<Shape>> {
    let mut shapes: Vec<Shape> = vec![];
    let text = files::read(file)?;
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(reason) = line.strip_prefix("  why ") {
            let shape = shapes.last_mut().context("a reason has no shape")?;
            shape.reason = Some(reason.to_owned());
        } else {
            let (part, value) =
                line.split_once(' ').with_context(|| format!("{line:?} has no value"))?;
            shapes.push(Shape::new(part, value));
        }
    }
    Ok(shapes)
}

/// Cases that test each shape alone, in HTTP/1.1 and in HTTP/2.
pub(super) fn each_alone(shapes: &[Shape]) -> Vec<Case<'_>> {
    let http2 = shapes.iter().find(|shape| shape.part == "version" && shape.value == "2");
    let mut cases: Vec<Case<'_>> =
        shapes.iter().map(|shape| Case { shapes: vec![shape] }).collect();
    for shape in shapes.iter().filter(|shape| shape.part != "version") {
        cases.push(Case { shapes: http2.into_iter().chain([shape]).collect() });
    }
    cases
}

impl<'a> Case<'a> {
    /// Draws one shape for each part, or three if it is repeatable, and keeps each with a
    /// probability of one half. Shapes with a reason to differ are never kept.
    pub(super) fn random(all: &'a [Shape], random: &mut Random) -> Self {
        let mut shapes = vec![];
        for alternatives in all.chunk_by(|shape, next| shape.part == next.part) {
            let draws = if REPEATABLE.contains(&alternatives[0].part.as_str()) { 3 } else { 1 };
            for _ in 0..draws {
                let shape = &alternatives[random.below(alternatives.len())];
                let is_kept = random.below(2) == 0;
                if is_kept && shape.reason.is_none() && !shapes.contains(&shape) {
                    shapes.push(shape);
                }
            }
        }
        Self { shapes }
    }

    /// Parses the text that `Display` writes for a case.
    pub(super) fn parse(all: &'a [Shape], text: &str) -> Result<Self> {
        let find = |line: &str| {
            let found =
                all.iter().find(|shape| line.split_once(' ') == Some((&shape.part, &shape.value)));
            found.with_context(|| {
                format!("{line:?} is no shape: run `cargo xtask record --proxies`")
            })
        };
        let shapes = text.split_terminator(SEPARATOR).map(find).collect::<Result<_>>()?;
        Ok(Self { shapes })
    }

    pub(super) fn may_differ(&self) -> bool {
        self.shapes.iter().any(|shape| shape.reason.is_some())
    }

    pub(super) fn value_or(&self, part: &str, default: &str) -> String {
        let shape = self.shapes.iter().find(|shape| shape.part == part);
        shape.map_or_else(|| default.to_owned(), |shape| expanded(&shape.value))
    }

    /// The values of all shapes of a part, as they are in the file.
    pub(super) fn values(&self, part: &str) -> Vec<&'a str> {
        let shapes = self.shapes.iter().copied().filter(|shape| shape.part == part);
        shapes.map(|shape| shape.value.as_str()).collect()
    }

    /// The header lines of the request if `part` is `header`, or of the response for `response`. In
    /// the file, `${many}` stands for a large number of headers, and `\n` separates several.
    pub(super) fn headers(&self, part: &str) -> Vec<String> {
        let shapes = self.shapes.iter().filter(|shape| shape.part == part);
        let lines = |shape: &&Shape| match shape.value.as_str() {
            "${many}" => (0..120).map(|number| format!("X-Many: {number}")).collect(),
            value => value.split("\\n").map(expanded).collect::<Vec<_>>(),
        };
        shapes.flat_map(lines).collect()
    }
}

fn expanded(value: &str) -> String {
    value.replace("${long}", &"x".repeat(3000)).replace("\\t", "\t")
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> =
            self.shapes.iter().map(|shape| format!("{} {}", shape.part, shape.value)).collect();
        formatter.write_str(&lines.join(SEPARATOR))
    }
}
