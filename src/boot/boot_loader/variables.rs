//! The EFI variables of the boot loader interface.

/// Where loaders and systems leave each other notes (Boot Loader Interface).
pub(super) const VENDOR: &str = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// Its text: four bytes, then UTF-16 that ends with a zero. `None` when there is none.
pub(super) fn decoded(bytes: &[u8]) -> Option<String> {
    let units = bytes.get(4..)?.chunks_exact(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]]));
    let text = String::from_utf16(&units.take_while(|unit| *unit != 0).collect::<Vec<_>>()).ok()?;
    Some(text).filter(|text| !text.is_empty())
}
