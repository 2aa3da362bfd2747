//! The `keys!` macro, which declares configuration keys. The settings struct, merging, `config
//! show`, the hints for unknown keys, the shipped examples and the reference all derive from it.

use serde_json::Value;

use super::{
    origin::ValueOrigin,
    reader::Input,
    show::{EffectiveValue, KeyReference},
    value::ValueType,
};

/// Declares a struct of settings, with a public field for each key:
///
/// ```text
/// keys! {
///     /// The section's description.
///     struct DrainSettings {
///         /// The key's description, in Markdown. Links are relative to `docs/`.
///         wait: Duration = 5 * SECOND, duration(ZERO, HOUR);    // the default, and a `ValueType`
///         groups as "group": Vec<String> = …;     // a key that is named unlike its field
///         etcd: EtcdSettings;                     // another struct's keys, as `etcd.…`
///         alerts as "alerts_": AlertSettings;     // the same with another prefix
///     }
/// }
/// ```
macro_rules! keys {
    ($(
        $(#[doc = $about:literal])*
        $(#[derive $derives:tt])?
        struct $section:ident {$(
            $(#[doc = $doc:literal])*
            $(#[serde $serde:tt])?
            $field:ident $(as $name:literal)?: $type:ty $(= $default:expr, $value_type:expr)?;
        )*}
    )*) => {$(
        $(#[doc = $about])*
        $(#[derive $derives])?
        #[derive(Clone, Debug, PartialEq)]
        pub struct $section {
            $($(#[doc = $doc])* $(#[serde $serde])? pub $field: $type,)*
        }

        impl Default for $section {
            fn default() -> Self {
                Self { $($field: keys!(@either $($default,)? Default::default()),)* }
            }
        }

        impl $crate::keys::Section for $section {
            fn keys<const DOCS: bool>(&mut self, prefix: &str) -> Vec<$crate::keys::Key<'_>> {
                let mut keys = Vec::new();
                let _about = if DOCS { concat!($($about),*) } else { "" };
                $(
                    let _docs = (_about, if DOCS { concat!($($doc),*) } else { "" });
                    keys!(@add keys, prefix, _docs, self.$field $(as $name)? $(, $value_type)?);
                )*
                keys
            }
        }
    )*};
    // A field with a value type is a key.
    (@add $keys:ident, $prefix:ident, $docs:ident, $this:ident.$field:ident
        $(as $name:literal)?, $value_type:expr) => {
        let name = [$prefix, keys!(@either $($name,)? stringify!($field))].concat();
        $keys.push($crate::keys::Key::new(name, $docs, &mut $this.$field, $value_type));
    };
    // Any other field is a section.
    (@add $keys:ident, $prefix:ident, $docs:ident, $this:ident.$field:ident
        $(as $name:literal)?) => {
        let inner = [$prefix, keys!(@either $($name,)? concat!(stringify!($field), "."))].concat();
        $keys.extend($crate::keys::Section::keys::<DOCS>(&mut $this.$field, &inner));
    };
    // Yields the optional part of a declaration, or else the fallback.
    (@either $first:expr $(, $fallback:expr)?) => { $first };
}
pub(crate) use keys;

/// A struct of settings that `keys!` has declared.
pub trait Section: Default {
    /// Returns the keys in the order of their declaration, with `prefix` before each name. Only
    /// with `DOCS` do they have their descriptions, which saves the programs from carrying them.
    fn keys<const DOCS: bool>(&mut self, prefix: &str) -> Vec<Key<'_>>;
}

/// An optional section is `Some` while the files are read. Whoever loads it must then reset it if
/// it is not in use.
impl<S: Section> Section for Option<S> {
    fn keys<const DOCS: bool>(&mut self, prefix: &str) -> Vec<Key<'_>> {
        self.get_or_insert_default().keys::<DOCS>(prefix)
    }
}

/// Returns the reference of all keys of `S`.
#[must_use]
pub fn describe_keys<S: Section>() -> Vec<KeyReference> {
    let describe = |key: Key<'_>| key.reference;
    S::default().keys::<true>("").into_iter().map(describe).collect()
}

type StoreValue<'a> = dyn FnMut(&Input<'_>) -> Option<(Value, Vec<EffectiveValue>)> + 'a;

/// A key, bound to the field that holds its value.
pub struct Key<'a> {
    pub(crate) reference: KeyReference,
    pub(crate) effective: EffectiveValue,
    /// The values that `config show` prints instead of `effective`, such as `[[window]]` entries.
    pub(crate) shown: Vec<EffectiveValue>,
    store: Box<StoreValue<'a>>,
}

impl<'a> Key<'a> {
    pub(crate) fn new<T: 'static>(
        name: String,
        (section_description, description): (&'static str, &'static str),
        field: &'a mut T,
        value_type: ValueType<T>,
    ) -> Self {
        let ValueType { accepts, example, entry_keys, read, show } = value_type;
        let default = show(field);
        let origin = ValueOrigin::BuiltIn;
        let effective = EffectiveValue { key: name.clone(), value: default.clone(), origin };
        let reference = KeyReference {
            name,
            description,
            section_description,
            accepts,
            default,
            example,
            entry_keys,
        };
        let store = move |input: &Input<'_>| {
            let mut shown = Vec::new();
            *field = read(input, &mut shown)?;
            Some((show(field), shown))
        };
        Self { reference, effective, shown: Vec::new(), store: Box::new(store) }
    }

    /// Stores `input` in the key's field. If it is invalid, reports why and returns `false`.
    pub(crate) fn set(&mut self, input: &Input<'_>) -> bool {
        let Some((value, shown)) = (self.store)(input) else { return false };
        (self.effective.value, self.shown) = (value, shown);
        self.effective.origin = ValueOrigin::File(input.location());
        true
    }
}
