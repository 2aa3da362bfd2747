//! Decodes the EFI variables of the Boot Loader Interface, through which systemd-boot and the
//! operating system communicate.

/// The vendor GUID of the Boot Loader Interface's EFI variables.
pub(super) const LOADER_VENDOR_GUID: &str = "4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// Decodes an efivarfs file: four bytes of attributes, then NUL-terminated UTF-16. Returns `None`
/// if the text is empty or invalid.
pub(super) fn decode_efi_string(bytes: &[u8]) -> Option<String> {
    let units = bytes.get(4..)?.as_chunks().0.iter().copied().map(u16::from_le_bytes);
    let text = String::from_utf16(&units.take_while(|unit| *unit != 0).collect::<Vec<_>>()).ok()?;
    Some(text).filter(|text| !text.is_empty())
}
