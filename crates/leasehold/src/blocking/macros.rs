//! Macros that define the blocking wrappers of async types and methods.

/// Defines a handle that wraps the core type of the same name, or the type after `of`.
macro_rules! handle {
    ($(#[$attribute:meta])* $name:ident) => {
        $crate::blocking::macros::handle! { $(#[$attribute])* $name of leasehold_core::$name }
    };
    ($(#[$attribute:meta])* $name:ident of $async_type:ty) => {
        $(#[$attribute])*
        #[derive(Debug, Clone)]
        pub struct $name {
            inner: $async_type,
        }

        impl $name {
            /// Returns the async handle.
            pub fn as_async(&self) -> &$async_type {
                &self.inner
            }
        }

        impl From<$async_type> for $name {
            fn from(inner: $async_type) -> Self {
                Self { inner }
            }
        }
    };
}

/// Defines a guard that wraps the core type of the same name, or the type after `of`. The last
/// argument is the guard's `Deref` target.
macro_rules! guard {
    ($(#[$attribute:meta])* $name:ident, $held:ty) => {
        $crate::blocking::macros::guard! { $(#[$attribute])* $name of leasehold_core::$name, $held }
    };
    ($(#[$attribute:meta])* $name:ident of $async_type:ty, $held:ty) => {
        $(#[$attribute])*
        ///
        /// Dropping the guard releases it in the background, without ever blocking or panicking.
        #[derive(Debug)]
        #[must_use = "dropping the guard releases the hold; keep it in a named variable, as `let _ =` drops it too"]
        pub struct $name {
            inner: $async_type,
        }

        impl $name {
            /// Returns a cloneable handle that worker threads can use to monitor this guard's
            /// status.
            pub fn held(&self) -> $held {
                self.inner.held()
            }

            /// Runs `work`, then releases the guard.
            ///
            /// If the lock has already been lost, `work` is not called. Once `work` has started, it
            /// keeps running even if the lock is lost. If `work` panics, the guard is released.
            ///
            /// # Errors
            /// Returns [`ErrorKind::Lost`](crate::ErrorKind::Lost) and discards the output of
            /// `work` if the lock was lost before it was released. If the service doesn't confirm
            /// the release, no error is returned and the release continues in the background.
            ///
            /// # Panics
            /// Panics if called from async code; see the [module docs](crate::blocking#panics).
            #[track_caller]
            pub fn with<T>(self, work: impl FnOnce($held) -> T) -> Result<T, leasehold_core::Error> {
                $crate::blocking::wait(self.inner.with(|held| std::future::ready(work(held))))
            }

            /// Releases the guard and waits for the service to confirm the release.
            ///
            /// # Errors
            /// Same as the async method.
            ///
            /// # Panics
            /// Panics if called from async code; see the [module docs](crate::blocking#panics). The
            /// guard is released despite the panic.
            #[track_caller]
            #[doc(alias = "unlock")]
            pub fn release(self) -> Result<(), leasehold_core::Error> {
                $crate::blocking::wait(self.inner.release())
            }

            /// Converts this guard into a cloneable one that releases the lock when the last clone
            /// is dropped.
            ///
            /// To release a clone from blocking code, use
            /// [`wait(shared.release())`](crate::blocking::wait).
            pub fn share(self) -> leasehold_core::SharedGuard<$async_type> {
                self.inner.share()
            }

            /// Converts to the async type.
            pub fn into_async(self) -> $async_type {
                self.inner
            }
        }

        impl From<$async_type> for $name {
            fn from(inner: $async_type) -> Self {
                Self { inner }
            }
        }

        impl std::ops::Deref for $name {
            type Target = $held;

            fn deref(&self) -> &$held {
                &self.inner
            }
        }
    };
}

/// Defines a method that blocks on the async method of the same name. `-> Guard` wraps the guard.
/// `=> Type` returns the output unchanged.
macro_rules! method {
    ($(#[$attribute:meta])* $method:ident($($argument:ident: $type:ty),*) -> $guard:ident) => {
        $(#[$attribute])*
        ///
        /// # Errors
        /// Same as the async method.
        ///
        /// # Panics
        /// Panics if called from async code; see the [module docs](crate::blocking#panics).
        #[track_caller]
        pub fn $method(&self, $($argument: $type),*) -> Result<$guard, leasehold_core::Error> {
            $crate::blocking::wait(self.inner.$method($($argument),*)).map(From::from)
        }
    };
    ($(#[$attribute:meta])* $method:ident($($argument:ident: $type:ty),*) => $output:ty) => {
        $(#[$attribute])*
        ///
        /// # Errors
        /// Same as the async method.
        ///
        /// # Panics
        /// Panics if called from async code; see the [module docs](crate::blocking#panics).
        #[track_caller]
        pub fn $method(&self, $($argument: $type),*) -> Result<$output, leasehold_core::Error> {
            $crate::blocking::wait(self.inner.$method($($argument),*))
        }
    };
}

/// Defines a method that runs a closure under the guard returned by `$acquire`.
macro_rules! with {
    ($(#[$attribute:meta])* $method:ident by $acquire:ident, $held:ty) => {
        $(#[$attribute])*
        ///
        /// `work` keeps running even if the lock is lost. If `work` panics, the lock is released.
        ///
        /// # Errors
        /// Fails if the lock cannot be acquired. Returns
        /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) and discards the output of `work` if the
        /// lock was lost before `work` returned. If the service doesn't confirm the release, no
        /// error is returned and the release continues in the background.
        ///
        /// # Panics
        /// Panics if called from async code; see the [module docs](crate::blocking#panics).
        #[track_caller]
        pub fn $method<T>(&self, work: impl FnOnce($held) -> T) -> Result<T, leasehold_core::Error> {
            self.$acquire()?.with(work)
        }
    };
}

/// Defines an iterator that wraps the stream of the same name from the given `leasehold_core`
/// module.
macro_rules! stream {
    ($(#[$attribute:meta])* $name:ident in $module:ident of $item:ty) => {
        $(#[$attribute])*
        ///
        /// The iterator blocks until the next item is available. It ends when the coordinator shuts
        /// down.
        ///
        /// # Panics
        /// `next` panics if called from async code; see the [module docs](crate::blocking#panics).
        #[derive(Debug)]
        #[must_use = "iterators do nothing unless consumed"]
        pub struct $name {
            inner: leasehold_core::$module::$name,
        }

        impl $name {
            /// Returns the name of the watched election or group.
            pub fn name(&self) -> &str {
                self.inner.name()
            }

            /// Waits up to `timeout` for the next item.
            ///
            /// Returns `Ok(None)` if the timeout expires. Timing out never causes you to miss an
            /// item.
            ///
            /// # Errors
            /// Returns [`ErrorKind::Closed`](crate::ErrorKind::Closed) if the stream has ended.
            ///
            /// # Panics
            /// Panics if called from async code; see the [module docs](crate::blocking#panics).
            #[track_caller]
            pub fn next_for(&mut self, timeout: std::time::Duration) -> Result<Option<$item>, leasehold_core::Error> {
                let next = $crate::blocking::wait::next_for(self.inner.next(), timeout);
                next.map_err(|error| error.with_name(self.name()))
            }

            /// Converts to the async type.
            pub fn into_async(self) -> leasehold_core::$module::$name {
                self.inner
            }
        }

        impl From<leasehold_core::$module::$name> for $name {
            fn from(inner: leasehold_core::$module::$name) -> Self {
                Self { inner }
            }
        }

        impl Iterator for $name {
            type Item = $item;

            #[track_caller]
            fn next(&mut self) -> Option<$item> {
                $crate::blocking::wait(self.inner.next())
            }
        }

        impl std::iter::FusedIterator for $name {}
    };
}

pub(super) use {guard, handle, method, stream, with};
