//! The macro for a recipe's list of cases.

/// Defines a recipe's `CASES`. Each name may be followed by the proven behaviours in brackets.
/// A module in front of the name is not part of the case's name.
macro_rules! table {
    ($($module:ident::$case:ident $([$($behaviour:literal),*])?)+) => {
        $(use $module::$case;)+
        $crate::recipes::table! { $($case $([$($behaviour),*])?)+ }
    };
    ($($case:ident $([$($behaviour:literal),*])?)*) => {
        /// All cases.
        pub(crate) const CASES: &[$crate::conformance::Case] = &[$($crate::conformance::Case {
            name: stringify!($case),
            clauses: "",
            behaviours: &[$($($behaviour),*)?],
            run: $crate::conformance::body!($case, Into::into),
        }),*];
    };
}

pub(crate) use table;
