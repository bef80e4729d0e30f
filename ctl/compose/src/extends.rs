//! `extends`: services that start from the settings of another one.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;

use crate::context::{Context, Variables};
use crate::fields::Item;
use crate::files;
use crate::merge::merge;
use crate::node::{Map, Node, Value};
use crate::source::Dialect;

/// Services can extend each other in a chain of this length.
const CHAIN_MAX: usize = 32;

/// Replaces each service that has `extends` by the merge of its base and its own keys.
pub(crate) struct Extends<'a> {
    context: &'a Context<'a>,
    variables: &'a Variables,
    /// Caches the services of other files: for each file, one map for each of its YAML documents.
    services_by_file: RefCell<HashMap<PathBuf, Rc<Vec<Map>>>>,
}

/// The services among which a name is looked up, those of the last document first.
type Scope<'s> = Vec<&'s Map>;

impl<'a> Extends<'a> {
    pub(crate) fn new(context: &'a Context<'a>, variables: &'a Variables) -> Self {
        Self { context, variables, services_by_file: RefCell::default() }
    }

    /// Resolves `extends` in all services of a document. A base can also be in the `earlier`
    /// documents. Returns `None` after it has reported an error.
    pub(crate) fn apply(&self, document: &mut Node, earlier: Option<&Node>) -> Option<()> {
        let Value::Map(map) = &mut document.value else { return Some(()) };
        let Some(Value::Map(services)) = map.get("services").map(|node| &node.value) else {
            return Some(());
        };
        let scope: Scope =
            [Some(services), earlier.and_then(|earlier| earlier.get("services")?.map())]
                .into_iter()
                .flatten()
                .collect();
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

    /// Merges a service over its base. `trail` has the position and service name of each `extends`
    /// that led here, to detect cycles.
    fn resolve_service(
        &self,
        name: &str,
        service: &Node,
        scope: &Scope,
        trail: &mut Vec<(String, String)>,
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
        let position = &extends.position;
        let step = (position.to_string(), name.to_owned());
        if trail.contains(&step) || trail.len() >= CHAIN_MAX {
            let names: Vec<&str> = trail.iter().map(|(_, name)| name.as_str()).collect();
            item.error(format_args!("services extend each other: {}", names.join(", ")));
            return None;
        }
        trail.push(step);
        let (base, file) = match extends.map() {
            None => (item.text()?.to_owned(), None),
            Some(_) => {
                let mut fields = item.fields()?;
                let base = fields.required("service")?.text()?.to_owned();
                let file = fields.get("file").and_then(|item| item.text());
                fields.finish();
                (base, file)
            }
        };
        let file_services = file.map(|file| self.services_of_file(&item, file));
        let base_service = match &file_services {
            None => self.find(&base, scope, trail),
            Some(maps) => self.find(&base, &maps.as_deref()?.iter().rev().collect(), trail),
        };
        let Some(base_service) = base_service else {
            item.error(format_args!("service {base:?} does not exist or is invalid"));
            return None;
        };
        // The copy of the base counts towards the limit on the number of YAML values.
        if let Err(problem) = self.context.budget.spend(base_service.count()) {
            item.error(problem);
            return None;
        }
        let mut path = vec!["services".to_owned(), name.to_owned()];
        let position = service.position.clone();
        // `extends` follows the merge rules of `docker compose`, also in a stack.
        let merged = merge(base_service, own, &mut path, Dialect::Compose);
        Some(Node { position, ..merged })
    }

    fn find(&self, name: &str, scope: &Scope, trail: &mut Vec<(String, String)>) -> Option<Node> {
        let service = scope.iter().find_map(|services| services.get(name))?;
        self.resolve_service(name, service, scope, trail)
    }

    fn services_of_file(&self, item: &Item, file: &str) -> Option<Rc<Vec<Map>>> {
        let path = self.context.resolve(&item.node.position.file, file);
        if let Some(cached) = self.services_by_file.borrow().get(&path) {
            return Some(cached.clone());
        }
        let documents = files::parse(self.context, std::slice::from_ref(&path), None)?;
        let services = Rc::new(documents.services(self.context, self.variables));
        self.services_by_file.borrow_mut().insert(path, services.clone());
        Some(services)
    }
}
