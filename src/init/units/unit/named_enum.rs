//! A macro for enums whose variants have names, in the unit table, the status document or a snapshot.

/// Defines such an enum. `ALL` lists the variants in their order, `word` returns the name of a variant, and `named`
/// finds a variant by its name.
#[macro_export]
macro_rules! named {
    (
        $(#[$enum_attribute:meta])*
        $visibility:vis enum $type:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $word:literal,)+
        }
    ) => {
        $(#[$enum_attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $visibility enum $type {
            $($(#[$variant_attribute])* $variant,)+
        }

        impl $type {
            /// All variants, in their order.
            pub const ALL: &[$type] = &[$($type::$variant),+];

            /// Its name.
            pub const fn word(self) -> &'static str {
                match self {
                    $($type::$variant => $word,)+
                }
            }

            /// The variant with this name.
            pub fn named(word: &str) -> Option<$type> {
                $type::ALL.iter().copied().find(|one| one.word() == word)
            }
        }

        impl $crate::unit::snapshot::codec::Scalar for $type {
            fn write(&self, out: &mut String) {
                $crate::unit::snapshot::codec::quote(self.word(), out);
            }

            fn read(value: &toml::de::DeValue<'_>) -> Option<$type> {
                $type::named(value.as_str()?)
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                out.pad(self.word())
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<$type, D::Error> {
                let word = std::borrow::Cow::<str>::deserialize(from)?;
                $type::named(&word).ok_or_else(|| serde::de::Error::custom(format!("{word} is not known")))
            }
        }
    };
}

pub use named;
