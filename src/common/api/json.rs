//! Typed wrappers for JSON documents that are sent as D-Bus strings.

use std::marker::PhantomData;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use zbus::wire::{Signature, Type};

/// A `T` as JSON text, with the D-Bus signature `s`.
///
/// The receiver parses the JSON in a separate step. That lets it distinguish a failed call from a
/// document of another version, and forward a document unchanged, including fields that it does not
/// know.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct Json<T> {
    text: String,
    #[serde(skip)]
    document: PhantomData<fn() -> T>,
}

impl<T> Json<T> {
    fn from_text(text: String) -> Self {
        Self { text, document: PhantomData }
    }

    /// Serializes `document`.
    pub fn new(document: &T) -> serde_json::Result<Self>
    where
        T: Serialize,
    {
        serde_json::to_string(document).map(Self::from_text)
    }

    /// Deserializes the document.
    pub fn parse(&self) -> serde_json::Result<T>
    where
        T: DeserializeOwned,
    {
        // Use `from_slice`, as for state files, so that the binary contains only one deserializer
        // for a type that occurs in both.
        serde_json::from_slice(self.text.as_bytes())
    }

    /// Converts to `Json<Option<T>>` without changing the text, since `Some(value)` is serialized
    /// as `value`.
    #[must_use]
    pub fn into_some(self) -> Json<Option<T>> {
        Json::from_text(self.text)
    }
}

impl<T> Type for Json<T> {
    const SIGNATURE: &'static Signature = String::SIGNATURE;
}

/// An optional D-Bus argument: a [`Json`] document, or the empty string if absent. In contrast, an
/// absent `Json<Option<T>>` is sent as `null`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct JsonOrEmpty<T>(Json<T>);

impl<T> JsonOrEmpty<T> {
    /// Serializes `document`, if there is one.
    pub fn new(document: Option<&T>) -> serde_json::Result<Self>
    where
        T: Serialize,
    {
        document.map_or_else(|| Ok(Json::from_text(String::new())), Json::new).map(Self)
    }

    /// Deserializes the document, if there is one.
    pub fn parse(&self) -> serde_json::Result<Option<T>>
    where
        T: DeserializeOwned,
    {
        if self.0.text.is_empty() { Ok(None) } else { self.0.parse().map(Some) }
    }
}

impl<T> Type for JsonOrEmpty<T> {
    const SIGNATURE: &'static Signature = String::SIGNATURE;
}

#[cfg(test)]
mod tests {
    use zbus::Message;

    use super::*;

    fn round_trip_through_dbus<B: Serialize + Type, R: DeserializeOwned + Type>(body: &B) -> R {
        let message = Message::method_call("/", "Test").build(body).unwrap();
        message.body().deserialize().unwrap()
    }

    #[test]
    fn a_document_is_a_plain_string_on_the_bus() {
        assert_eq!(round_trip_through_dbus::<_, String>(&Json::new(&vec![1, 2]).unwrap()), "[1,2]");
        assert_eq!(round_trip_through_dbus::<_, String>(&Json::new(&None::<u8>).unwrap()), "null");
        assert_eq!(
            round_trip_through_dbus::<_, String>(&JsonOrEmpty::<u8>::new(None).unwrap()),
            ""
        );
        assert_eq!(round_trip_through_dbus::<_, JsonOrEmpty<u8>>(&"").parse().unwrap(), None);
        assert_eq!(round_trip_through_dbus::<_, JsonOrEmpty<u8>>(&"7").parse().unwrap(), Some(7));
    }

    #[test]
    fn a_document_of_another_version_is_received_and_forwarded_unchanged() {
        let text = r#"{"z": 1, "a": 2}"#;
        let received: Json<u8> = round_trip_through_dbus(&text);
        assert!(received.parse().is_err());
        assert_eq!(round_trip_through_dbus::<_, String>(&received.into_some()), text);
    }
}
