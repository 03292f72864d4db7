//! Skipping the parts of a namespace that the user may not read.

use leasehold::{Error, ErrorKind};

/// The reads of a listing that the service has denied.
#[derive(Debug, Default)]
pub(crate) struct Denials {
    /// What each denied read was for, and its error.
    denied: Vec<(String, Error)>,
    has_read_any: bool,
}

impl Denials {
    /// Returns the result of reading `what`, or an empty list if permission was denied.
    pub(crate) fn skip<T>(&mut self, what: String, read: Result<Vec<T>, Error>) -> Result<Vec<T>, Error> {
        match read {
            Ok(found) => {
                self.has_read_any = true;
                Ok(found)
            }
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                self.denied.push((what, error));
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a warning for each skipped read.
    ///
    /// # Errors
    /// Returns the first denial if nothing could be read, since the credentials are probably wrong.
    pub(crate) fn into_warnings(mut self) -> Result<Vec<String>, Error> {
        if !self.has_read_any && !self.denied.is_empty() {
            let (_, error) = self.denied.remove(0);
            return Err(error);
        }

        let warning = |(what, _)| format!("warning: skipped {what}, which this user may not read");
        Ok(self.denied.into_iter().map(warning).collect())
    }
}
