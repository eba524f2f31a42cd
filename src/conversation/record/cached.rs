//! Values that follow from the history of a conversation, and are kept with its record once they were needed.

use std::sync::OnceLock;

use super::runs::HistoryError;

/// A lazily computed value. It is never persisted, and comparisons of records ignore it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cached<T>(OnceLock<Box<T>>);

impl<T> PartialEq for Cached<T> {
    fn eq(&self, _: &Cached<T>) -> bool {
        true
    }
}

impl<T> Cached<T> {
    pub(crate) fn get(&self) -> Option<&T> {
        self.0.get().map(|known| &**known)
    }

    pub(crate) fn get_mut(&mut self) -> Option<&mut T> {
        self.0.get_mut().map(|known| &mut **known)
    }

    pub(crate) fn get_or_find(
        &self,
        find: impl FnOnce() -> Result<T, HistoryError>,
    ) -> Result<&T, HistoryError> {
        if let Some(known) = self.get() {
            return Ok(known);
        }
        let found = find()?;
        Ok(self.0.get_or_init(|| Box::new(found)))
    }
}
