//! The macro for a recipe's list of cases.

/// Defines a recipe's `CASES`. Each name may be followed by the proven behaviours in brackets and a
/// required capability in braces. A module in front of the name is not part of the case's name.
macro_rules! table {
    ($($module:ident::$case:ident $([$($behaviour:literal),*])? $({$($requirement:tt)*})?)+) => {
        $(use $module::$case;)+
        $crate::recipes::table! { $($case $([$($behaviour),*])? $({$($requirement)*})?)+ }
    };
    ($($case:ident $([$($behaviour:literal),*])? $({$($requirement:tt)*})?)*) => {
        /// All cases.
        pub(crate) const CASES: &[$crate::conformance::Case] = &[$($crate::conformance::Case {
            name: stringify!($case),
            clauses: "",
            behaviours: &[$($($behaviour),*)?],
            requires: $crate::conformance::requirement!($($($requirement)*)?),
            run: $crate::conformance::body!($case, Into::into),
        }),*];
    };
}

pub(crate) use table;
