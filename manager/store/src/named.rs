//! Objects with unique names, which are compared without case, as in Docker's swarm mode.

use std::sync::Arc;

use imbl::OrdMap;

/// Objects by ID and by lowercase name.
#[derive(Clone, Debug)]
pub(crate) struct Named<I: Ord, T> {
    objects: OrdMap<I, Arc<T>>,
    ids_by_name: OrdMap<String, I>,
}

impl<I: Ord, T> Default for Named<I, T> {
    fn default() -> Self {
        Self { objects: OrdMap::new(), ids_by_name: OrdMap::new() }
    }
}

impl<I: Ord + Copy, T> Named<I, T> {
    pub(crate) fn get(&self, id: &I) -> Option<&Arc<T>> {
        self.objects.get(id)
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<&Arc<T>> {
        self.objects.get(self.ids_by_name.get(&name.to_lowercase())?)
    }

    /// All objects, ordered by ID.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Arc<T>> {
        self.objects.values()
    }

    /// The caller must have removed the old object with this ID, and checked that the name is free.
    pub(crate) fn insert(&mut self, id: I, object: Arc<T>, name_of: impl Fn(&T) -> &str) {
        self.ids_by_name.insert(name_of(&object).to_lowercase(), id);
        self.objects.insert(id, object);
    }

    pub(crate) fn remove(&mut self, id: I, name_of: impl Fn(&T) -> &str) -> Option<Arc<T>> {
        let object = self.objects.remove(&id)?;
        self.ids_by_name.remove(&name_of(&object).to_lowercase());
        Some(object)
    }
}
