//! Passwords.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::url::credential_file::CredentialFile;
use crate::url::password_callback::{PasswordCallback, failure};
use crate::util::sync::Mutex;

/// The maximum size of a password file.
const MAX_BYTES: u64 = 64 * 1024;

/// A password that never appears in `Debug` output or in this library's errors.
///
/// You can create one from a string, a file, an environment variable or a callback. The default is
/// an empty password.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::config::Secret;
///
/// let secret = Secret::from("hunter2");
/// assert_eq!(format!("{secret:?}"), "Secret(…)");
/// ```
#[derive(Clone, Default)]
pub struct Secret {
    /// The password that was last accepted, or the initial password if none has been yet.
    accepted: Arc<Mutex<String>>,
    source: Option<Source>,
}

/// The source of new passwords.
#[derive(Clone, PartialEq)]
enum Source {
    File(CredentialFile),
    Callback(PasswordCallback),
}

impl Secret {
    /// Reads a password from a file.
    ///
    /// The file is read immediately and again whenever the backend authenticates, so you can rotate
    /// the password without a restart. It can be in UTF-8, or in UTF-16 with a byte order mark. The
    /// mark and any line breaks at the end are removed.
    ///
    /// If the file goes missing or the service rejects the password in it, the backend falls back
    /// to the last password that was accepted. This means that the file can safely be incomplete
    /// for a moment while you rewrite it.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the file is unreadable, empty, larger than 64 KiB or in another
    /// encoding.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, BackendError> {
        let path = path.as_ref();
        let refused =
            |why: &str| invalid(format!("{} {why}", CredentialFile::describe("the password file", path)));

        let file = CredentialFile::open(path, MAX_BYTES)
            .map_err(|error| refused(&format!("cannot be read: {error}")).with_source(error))?;
        let first = Self::from(password_in_file(&file.last()).map_err(refused)?);
        Ok(Self { source: Some(Source::File(file)), ..first })
    }

    /// Creates a secret that gets short-lived passwords, such as cloud access tokens, from
    /// `callback`.
    ///
    /// The callback returns a password and a refresh interval. A good interval is about half the
    /// password's lifetime. The callback isn't called until the backend first authenticates. After
    /// that, it is called for each refresh and whenever the service rejects the password.
    ///
    /// ```
    /// # extern crate leasehold_core as leasehold;
    /// # async fn fetch_token() -> std::io::Result<String> { Ok(String::new()) }
    /// # use std::time::Duration;
    /// use leasehold::config::Secret;
    ///
    /// let secret = Secret::from_callback(async || {
    ///     fetch_token().await.map(|token| (token, Duration::from_secs(450)))
    /// })?;
    /// # Ok::<(), leasehold::backend::BackendError>(())
    /// ```
    ///
    /// The callback runs on its own thread and Tokio runtime. Calls are at least a second apart,
    /// and any call that takes more than a minute is cancelled. A call that blocks its thread
    /// cannot be cancelled, so it holds up all later calls.
    ///
    /// If the callback fails or hangs, the backend doesn't wait for it and keeps using the last
    /// password. If the service then rejects that password, authentication fails. The error's kind
    /// is `Unavailable` unless the callback returned a [`BackendError`], in which case that error's
    /// kind is used. Don't put secrets in the callback's error message, because the authentication
    /// error includes that message.
    ///
    /// # Errors
    /// Returns `Unavailable` if the thread cannot be started.
    pub fn from_callback<E: Into<Box<dyn std::error::Error>>>(
        mut callback: impl AsyncFnMut() -> Result<(String, Duration), E> + Send + 'static,
    ) -> Result<Self, BackendError> {
        let convert = |error: E| match error.into().downcast::<BackendError>() {
            Ok(error) => *error,
            Err(error) => failure(format_args!("failed: {error}")),
        };

        let started = PasswordCallback::start(async move || callback().await.map_err(convert));
        let callback =
            started.map_err(|error| failure(format_args!("could not start its thread: {error}")))?;
        Ok(Self { source: Some(Source::Callback(callback)), ..Self::default() })
    }

    /// Reads a password from an environment variable.
    ///
    /// As with a [file](Self::from_file), a byte order mark and any line breaks at the end are
    /// removed.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the variable is unset, empty or not UTF-8.
    pub fn from_env(name: impl AsRef<str>) -> Result<Self, BackendError> {
        let name = name.as_ref();

        // Looking up an invalid name panics on some systems.
        let is_valid_name = !name.is_empty() && !name.contains(['=', '\0']);
        let value = if is_valid_name { std::env::var_os(name) } else { None };
        let Some(value) = value else {
            // If a shell has expanded the variable, `name` is the password itself.
            return Err(invalid("the password variable is not set".to_owned()));
        };

        let password = value.to_str().ok_or("is not UTF-8").and_then(password_in);
        password.map(Self::from).map_err(|why| invalid(format!("the password variable {name:?} {why}")))
    }

    /// Authenticates with the service by passing the current password to `attempt`.
    ///
    /// If the service rejects the current password, `attempt` is retried with the last password
    /// that worked, unless the two are the same. As a last resort, this method asks the secret's
    /// [callback](Self::from_callback), if there is one, for another password.
    ///
    /// Both `Unauthenticated` and `PermissionDenied` count as rejections. `PermissionDenied` is
    /// included because on some services the password determines which user you are.
    ///
    /// # Errors
    /// Returns the error from the last attempt or from the callback.
    ///
    /// # Cancel safety
    /// This method is cancel safe if `attempt` is.
    pub async fn log_in<T, F>(&self, attempt: impl Fn(String) -> F) -> Result<T, BackendError>
    where
        F: Future<Output = Result<T, BackendError>>,
    {
        use BackendErrorKind::{PermissionDenied, Unauthenticated};

        let accepted = self.accepted.lock().clone();
        let newest = match &self.source {
            None => accepted.clone(),
            Some(Source::File(file)) => {
                let content = file.read().await;
                password_in_file(&content).unwrap_or_else(|_| accepted.clone())
            }
            Some(Source::Callback(callback)) => callback.password(None).await?,
        };

        let has_fallback = accepted != newest && !accepted.is_empty();
        let mut fallback = if has_fallback { Some(accepted) } else { None };
        let mut password = newest.clone();
        let mut source = self.source.as_ref();
        loop {
            let refusal = match attempt(password.clone()).await {
                Ok(logged_in) => {
                    *self.accepted.lock() = password;
                    return Ok(logged_in);
                }
                Err(error) if matches!(error.kind(), Unauthenticated | PermissionDenied) => {
                    with_hint(error, &newest)
                }
                Err(error) => return Err(error),
            };

            if let Some(accepted) = fallback.take() {
                password = accepted;
                continue;
            }

            // Ask the callback only once, so that the loop terminates.
            let Some(Source::Callback(callback)) = source.take() else { return Err(refusal) };
            password = callback.password(Some(&newest)).await?;
            if password == newest {
                return Err(refusal);
            }
        }
    }
}

/// Extracts the password from a file's contents, or explains why they are invalid.
fn password_in_file(content: &[u8]) -> Result<String, &'static str> {
    let text = CredentialFile::decode(content).ok_or("is not UTF-8; save it as UTF-8")?;
    password_in(&text).map(str::to_owned)
}

/// Removes what editors and shells add around a password, or explains why it is invalid.
fn password_in(text: &str) -> Result<&str, &'static str> {
    let text = text.trim_start_matches('\u{feff}');

    // Spaces on the last line that isn't blank may belong to the password.
    let visible_len = text.trim_end().len();
    let line_end = text[visible_len..].find(['\r', '\n']).map_or(text.len(), |at| visible_len + at);
    let password = &text[..line_end];

    if password.is_empty() {
        Err("is empty")
    } else if password.contains('\0') {
        Err("has NUL characters, like UTF-16 without a byte order mark; save it as UTF-8")
    } else {
        Ok(password)
    }
}

/// Points out characters in a rejected password that were probably not meant to be part of it.
fn with_hint(refusal: BackendError, password: &str) -> BackendError {
    let is_quoted = |quote: char| password.starts_with(quote) && password.ends_with(quote);
    let hint = if password.contains(['\r', '\n']) {
        "the password contains a line break"
    } else if password.trim() != password {
        "the password starts or ends with whitespace"
    } else if is_quoted('"') || is_quoted('\'') {
        "the password is in quotes"
    } else {
        return refusal;
    };

    refusal.reworded(refusal.kind(), format!("{} ({hint})", refusal.message()))
}

fn invalid(message: String) -> BackendError {
    BackendError::new(BackendErrorKind::InvalidConfig, message)
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self::from(text.to_owned())
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self { accepted: Arc::new(Mutex::new(text)), source: None }
    }
}

impl From<&String> for Secret {
    fn from(text: &String) -> Self {
        Self::from(text.clone())
    }
}

/// Two secrets are equal if they use the same file or callback, or have the same fixed password.
impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        // Clones share the lock.
        let ours = self.accepted.lock().clone();
        self.source == other.source && (self.source.is_some() || ours == *other.accepted.lock())
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str, bytes: &[u8]) -> std::path::PathBuf {
        let path = std::env::temp_dir().join(format!("leasehold-secret-{}-{name}", std::process::id()));
        std::fs::write(&path, bytes).unwrap();
        path
    }

    #[test]
    fn from_file_reads_a_password_as_editors_save_it() {
        for (name, bytes, text) in [
            ("a", &b"pass word\n"[..], "pass word"),
            ("b", b" x \n  \n\n", " x "),
            ("c", b"y", "y"),
            ("d", b"z\r\n", "z"),
            ("utf-8", b"\xef\xbb\xbf\xc3\xa9\r\n", "é"),
            #[cfg(feature = "utf-16")]
            ("utf-16le", b"\xff\xfe\xe9\0\r\0\n\0", "é"),
            #[cfg(feature = "utf-16")]
            ("utf-16be", b"\xfe\xff\0\xe9\0\n", "é"),
        ] {
            let path = file(name, bytes);
            assert_eq!(*Secret::from_file(&path).unwrap().accepted.lock(), text);
            std::fs::remove_file(path).unwrap();
        }
    }

    /// Logs in to a service whose password is `valid`. Returns the passwords that were sent.
    async fn sent(secret: &Secret, valid: &str) -> Vec<String> {
        let sent = Mutex::new(Vec::new());
        let logged_in = secret.log_in(async |password| {
            let is_valid = password == valid;
            sent.lock().push(password);
            if is_valid { Ok(()) } else { Err(BackendError::new(BackendErrorKind::Unauthenticated, "no")) }
        });
        assert_eq!(logged_in.await.is_ok(), sent.lock().last().unwrap() == valid);
        sent.into_inner()
    }

    #[tokio::test]
    async fn login_rereads_the_file_and_falls_back_to_the_last_working_password() {
        let path = file("h", b"old");
        let secret = Secret::from_file(&path).unwrap();

        // On a busy machine, a read may finish late and only take effect at the next login.
        let change = async |content: &str| {
            std::fs::write(&path, content).unwrap();
            let Some(Source::File(file)) = &secret.source else { unreachable!() };
            while *file.read().await != *content.as_bytes() {}
        };
        assert_eq!(sent(&secret, "new").await, ["old"]);

        change("ne").await;
        assert_eq!(sent(&secret, "old").await, ["ne", "old"]);

        change("new\n").await;
        assert_eq!(sent(&secret, "new").await, ["new"]);

        change("\n").await;
        assert_eq!(sent(&secret, "new").await, ["new"]);

        std::fs::remove_file(&path).unwrap();
        assert_eq!(sent(&secret, "new").await, ["new"]);
    }

    /// This is the kind of pipe that a shell passes for `<(command)`.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_pipe_is_read_only_once() {
        use std::io::Write;
        use std::os::fd::AsRawFd;

        let (reader, mut writer) = std::io::pipe().unwrap();
        let path = format!("/proc/self/fd/{}", reader.as_raw_fd());
        writer.write_all(b"first").unwrap();
        drop(writer);

        let secret = Secret::from_file(&path).unwrap();
        std::fs::write(&path, "second").unwrap();
        assert_eq!(sent(&secret, "first").await, ["first"]);
    }

    #[test]
    fn invalid_file_error_names_the_path_but_not_the_content() {
        for (name, bytes, why) in [
            ("e", &b"\n"[..], "is empty"),
            ("f", b"hunter2\xff", "not UTF-8"),
            ("odd-length", b"\xff\xfex\0y", "not UTF-8"),
            ("no-mark", b"x\0y\0", "byte order mark"),
            ("g", &[b'x'; 70_000], "too large"),
        ] {
            let path = file(name, bytes);
            let error = Secret::from_file(&path).unwrap_err();
            let shown = format!("{error} {error:?}");

            assert_eq!(error.kind(), BackendErrorKind::InvalidConfig);
            assert!(shown.contains(why) && shown.contains(path.to_str().unwrap()), "{shown}");
            assert!(!shown.contains("hunter2"), "{shown}");
            std::fs::remove_file(path).unwrap();
        }

        for path in ["/nowhere/password", "/"] {
            let error = Secret::from_file(path).unwrap_err();
            assert!(error.to_string().contains("cannot be read"), "{error}");
        }
    }

    #[test]
    fn a_password_in_place_of_its_file_is_not_shown() {
        for password in ["hunter2", "/hunter2", "ab/hunter2", "/Ab+/hunter2"] {
            let error = Secret::from_file(password).unwrap_err();
            assert!(!format!("{error:?}").contains("hunter2"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_rejection_points_out_stray_characters() {
        for (password, hint) in [("x ", "whitespace"), ("x\ny", "line break"), ("'x'", "quotes")] {
            let reject = async |_| Err::<(), _>(BackendError::new(BackendErrorKind::Unauthenticated, "no"));
            let error = Secret::from(password).log_in(reject).await.unwrap_err();
            assert!(error.to_string().contains(hint), "{error}");
        }
    }

    #[test]
    fn from_env_reads_the_variable_and_never_shows_an_unknown_name() {
        assert_eq!(Secret::from_env("PATH").unwrap(), std::env::var("PATH").unwrap().into());
        for name in ["hunter2", "", "hunter2=", "hunter2\0"] {
            let error = Secret::from_env(name).unwrap_err();
            assert_eq!(error.kind(), BackendErrorKind::InvalidConfig);
            assert_eq!(error.to_string(), "the password variable is not set");
        }
    }
}
