//! `extends`: services that start from the settings of another one.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;

use types::stack::Rules;
use yaml::{Map, Node, Value};

use crate::context::{Context, Variables};
use crate::fields::Item;
use crate::files;
use crate::merge::merge;

/// Services can extend each other in a chain of this length.
const CHAIN_MAX: usize = 32;

/// Resolves `extends`, and reads each file with base services only once.
pub(crate) struct Extends<'a> {
    context: &'a Context<'a>,
    variables: &'a Variables,
    /// Caches the services of other files: for each file, one map for each of its YAML documents.
    services_by_file: RefCell<HashMap<PathBuf, Rc<Vec<Map>>>>,
}

/// One `extends` on the way from a service to its last base. A repeated step is a cycle.
#[derive(PartialEq)]
struct Step {
    position: String,
    service: String,
}

/// The services among which a name is looked up, those of the last document first.
type Scope<'s> = Vec<&'s Map>;

impl<'a> Extends<'a> {
    pub(crate) fn new(context: &'a Context<'a>, variables: &'a Variables) -> Self {
        Self { context, variables, services_by_file: RefCell::default() }
    }

    /// Merges each service of a document that has `extends` over its base. The base can also be in
    /// `earlier`, the merge of the previous documents. Returns `None` after reporting an error.
    pub(crate) fn apply(&self, document: &mut Node, earlier: Option<&Node>) -> Option<()> {
        let Value::Map(map) = &mut document.value else { return Some(()) };
        let Some(Value::Map(services)) = map.get("services").map(|node| &node.value) else {
            return Some(());
        };
        let earlier_services = earlier.and_then(|earlier| earlier.get("services")?.map());
        let scope: Scope = std::iter::once(services).chain(earlier_services).collect();
        let mut resolved = vec![];
        for (name, service) in services {
            if service.get("extends").is_some() {
                let service = self.resolve_service(name, service, &scope, &mut vec![])?;
                resolved.push((name.clone(), service));
            }
        }
        if let Some(Value::Map(services)) = map.get_mut("services").map(|node| &mut node.value) {
            services.extend(resolved);
        }
        Some(())
    }

    /// Merges a service over its base. `trail` has the steps that led here.
    fn resolve_service(
        &self,
        name: &str,
        service: &Node,
        scope: &Scope,
        trail: &mut Vec<Step>,
    ) -> Option<Node> {
        let mut own = service.clone();
        let extends = match &mut own.value {
            Value::Map(map) => map.shift_remove("extends"),
            Value::Null | Value::Text(_) | Value::List(_) => None,
        };
        let Some(extends) = extends else { return Some(own) };
        let item = Item {
            node: &extends,
            path: format!("services.{name}.extends"),
            context: self.context,
        };
        let step = Step { position: extends.position.to_string(), service: name.to_owned() };
        // A chain that is too long gets the same error as a cycle.
        if trail.contains(&step) || trail.len() >= CHAIN_MAX {
            let names: Vec<&str> = trail.iter().map(|passed| passed.service.as_str()).collect();
            item.error(format_args!("services extend each other: {}", names.join(", ")));
            return None;
        }
        trail.push(step);
        let (base_name, file) = parse_extends(&item)?;
        let base_service = match file {
            None => self.resolve_base(base_name, scope, trail),
            Some(file) => {
                let documents = self.services_of_file(&item, file)?;
                self.resolve_base(base_name, &documents.iter().rev().collect(), trail)
            }
        };
        let Some(base_service) = base_service else {
            item.error(format_args!("service {base_name:?} does not exist or is invalid"));
            return None;
        };
        // The copy of the base counts towards the limit on the number of YAML values.
        if let Err(problem) = self.context.budget.spend(base_service.cost()) {
            item.error(problem);
            return None;
        }
        let mut key_path = vec!["services".to_owned(), name.to_owned()];
        // `extends` follows the merge rules of `docker compose`, also in a stack.
        let merged = merge(base_service, own, &mut key_path, Rules::Compose);
        // Later errors about the service must point to it, and not to its base.
        Some(Node { position: service.position.clone(), ..merged })
    }

    fn resolve_base(&self, name: &str, scope: &Scope, trail: &mut Vec<Step>) -> Option<Node> {
        let service = scope.iter().find_map(|services| services.get(name))?;
        self.resolve_service(name, service, scope, trail)
    }

    /// Returns `None` after reporting that the file is missing or invalid.
    fn services_of_file(&self, item: &Item, file: &str) -> Option<Rc<Vec<Map>>> {
        let path = item.resolve_path(file);
        if let Some(cached) = self.services_by_file.borrow().get(&path) {
            return Some(cached.clone());
        }
        let documents = files::parse(self.context, std::slice::from_ref(&path), None)?;
        let services = Rc::new(documents.services(self.context, self.variables));
        self.services_by_file.borrow_mut().insert(path, services.clone());
        Some(services)
    }
}

/// Returns the name of the base service, and its file if that is another one.
fn parse_extends<'a>(item: &Item<'a>) -> Option<(&'a str, Option<&'a str>)> {
    if !item.is_map() {
        return Some((item.text()?, None));
    }
    let mut fields = item.fields()?;
    let base_name = fields.required("service")?.text()?;
    let file = fields.get("file").and_then(|path| path.text());
    fields.report_unknown_keys();
    Some((base_name, file))
}
