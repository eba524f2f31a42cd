//! Keeps `--user` from giving the chats of several people to one of them.

/// The first owner that an export names.
#[derive(Default)]
pub(super) struct OneOwner(Option<String>);

impl OneOwner {
    /// Notes the owner of a chat, if it has one. Fails if an earlier chat has another.
    pub(super) fn check(&mut self, owner: Option<String>) -> Result<(), String> {
        match (&self.0, owner) {
            (Some(first), Some(other)) if *first != other => {
                return Err(format!(
                    "the export has several owners, such as {first:?} and {other:?}, and --user would give all \
                     their chats to one user. Import it without --user, which keeps the owners in the metadata, \
                     or one owner at a time: see \"Several owners\" in docs/guides/import.md"
                ));
            }
            (None, owner) => self.0 = owner,
            _ => {}
        }
        Ok(())
    }
}
