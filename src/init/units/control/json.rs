//! Writes JSON. PID 1 only writes JSON, it never parses any, so it needs no library for it.

use crate::unit::snapshot::codec::{Scalar, push_word};
use crate::unit::{Operation, Reason, ReloadEffect, UnitState};

/// A value that can be written as JSON.
pub trait Json {
    /// Appends the value to `out`.
    fn write(&self, out: &mut String);
}

/// Types whose JSON is the same as their notation in a snapshot.
macro_rules! values {
    ($($type:ty)*) => {$(
        impl Json for $type {
            fn write(&self, out: &mut String) {
                Scalar::write(self, out);
            }
        }
    )*};
}

values! { bool i32 u32 u64 String ReloadEffect UnitState Operation Reason }

impl<T: Json> Json for Option<T> {
    fn write(&self, out: &mut String) {
        match self {
            Some(value) => value.write(out),
            None => push_word("null", out),
        }
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, out: &mut String) {
        list(self.iter(), "", out);
    }
}

/// Appends a JSON array, with the text `before` in front of each item and of the closing bracket.
pub fn list(items: impl Iterator<Item = impl Json>, before: &str, out: &mut String) {
    out.push('[');
    for (index, item) in items.enumerate() {
        if index > 0 {
            out.push(',');
        }
        push_word(before, out);
        item.write(out);
    }
    push_word(before, out);
    out.push(']');
}

impl<T: Json> Json for &T {
    fn write(&self, out: &mut String) {
        T::write(self, out);
    }
}

/// Appends the name of an object member, which needs no escapes, and its colon. A comma precedes all but the first.
pub fn name(name: &str, out: &mut String) {
    if !out.ends_with('{') {
        out.push(',');
    }
    out.push('"');
    push_word(name, out);
    push_word("\":", out);
}

/// Implements [`Json`] for structs: each field becomes a member of the same name. `FIELD if is_some` leaves out the
/// member if the field is `None`. A field missing from the list is a compile error.
macro_rules! objects {
    ($($type:ident { $($field:ident $(if $there:ident)?,)* })*) => {$(
        impl $crate::control::json::Json for $type {
            fn write(&self, out: &mut String) {
                let $type { $($field),* } = self;
                out.push('{');
                // The condition is `true`, or `true & FIELD.is_some()` for a member that may be left out.
                $(if true $(& $field.$there())? {
                    $crate::control::json::name(stringify!($field), out);
                    $crate::control::json::Json::write($field, out);
                })*
                out.push('}');
            }
        }
    )*};
}

pub(crate) use objects;

#[cfg(test)]
mod tests {
    use super::*;

    struct Pair {
        a: Option<String>,
        b: Vec<i32>,
        c: Option<u32>,
    }

    objects! {
        Pair { a, b, c if is_some, }
    }

    fn written(value: &impl Json) -> String {
        let mut out = String::new();
        value.write(&mut out);
        out
    }

    #[test]
    fn none_is_null_unless_the_member_is_optional() {
        let one = Pair { a: None, b: vec![-1, 2], c: None };
        assert_eq!(written(&one), "{\"a\":null,\"b\":[-1,2]}");
        let two = Pair { a: Some("x".into()), b: Vec::new(), c: Some(3) };
        assert_eq!(written(&two), "{\"a\":\"x\",\"b\":[],\"c\":3}");
        let mut lines = String::new();
        list([&one, &one].into_iter(), "\n", &mut lines);
        assert_eq!(lines, "[\n{\"a\":null,\"b\":[-1,2]},\n{\"a\":null,\"b\":[-1,2]}\n]");
    }

    #[test]
    fn escapes() {
        assert_eq!(
            written(&"a\"b\\c\nd\te\u{1b}\u{7f}\u{9b}ä\u{1f600}".to_owned()),
            "\"a\\\"b\\\\c\\nd\\u0009e\\u001b\\u007f\\u009bä\u{1f600}\""
        );
        assert_eq!(written(&"\0".to_owned()), "\"\\u0000\"");
    }
}
