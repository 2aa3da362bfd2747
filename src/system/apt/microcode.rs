//! Detects whether a reboot would load newer CPU microcode.
//!
//! The result is *yes* only if a firmware file that was installed since this boot holds a newer
//! revision for this exact processor. A file that is missing, compressed or unparsable counts as
//! *no*, never as unknown.

use std::{fs, os::unix::fs::MetadataExt};

use lockkeeper_core::health::Evidence;
use lockkeeper_host::{boot::is_running_in_container, clock, layout::SystemPathLayout};

/// The properties of a CPU that select its microcode, and the revision that it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CpuMicrocodeInfo {
    vendor: CpuVendor,
    family: u32,
    model: u32,
    stepping: u32,
    /// Intel's platform id as a bit mask with one bit set. Zero for other vendors.
    platform: u32,
    /// The microcode revision that is loaded now.
    revision: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CpuVendor {
    Intel,
    Amd,
}

/// Returns whether newer microcode is installed than the CPU runs. The result is never `Unknown`.
#[must_use]
pub fn microcode_reboot_evidence(layout: &SystemPathLayout) -> Evidence {
    if is_running_in_container(layout) {
        return Evidence::No;
    }
    let found =
        detect_processor(layout).and_then(|processor| newer_microcode_reason(layout, processor));
    found.map_or(Evidence::No, |reason| Evidence::Yes { reasons: vec![reason] })
}

fn newer_microcode_reason(
    layout: &SystemPathLayout,
    processor: CpuMicrocodeInfo,
) -> Option<String> {
    let path = layout.path_under_root("lib/firmware").join(processor.firmware_path());
    let uptime_secs = i64::try_from(clock::time_since_boot().as_secs()).ok()?;
    if fs::metadata(&path).ok()?.ctime() < clock::wall_clock_now().as_second() - uptime_secs {
        // The file predates this boot, which did not load it, so another boot would not either.
        return None;
    }
    let installed = processor.newest_revision(&fs::read(&path).ok()?)?;
    let running = processor.revision;
    (installed > running)
        .then(|| format!("microcode {installed:#x} is installed, {running:#x} runs"))
}

/// Identifies the first CPU. Returns `None` in a virtual machine, where the host loads the
/// microcode.
fn detect_processor(layout: &SystemPathLayout) -> Option<CpuMicrocodeInfo> {
    let dir = layout.path_under_root("sys/devices/system/cpu/cpu0/microcode");
    let number = |name: &str| {
        let text = fs::read_to_string(dir.join(name)).ok()?;
        u32::from_str_radix(text.trim().trim_start_matches("0x"), 16).ok()
    };
    let cpuinfo = fs::read_to_string(layout.path_under_root("proc/cpuinfo")).ok()?;
    parse_cpuinfo(&cpuinfo, number("version")?, number("processor_flags").unwrap_or(0))
}

fn parse_cpuinfo(cpuinfo: &str, revision: u32, platform: u32) -> Option<CpuMicrocodeInfo> {
    let first = cpuinfo.split("\n\n").next()?;
    let field = |name: &str| {
        let pairs = first.lines().filter_map(|line| line.split_once(':'));
        pairs.into_iter().find(|(known, _)| known.trim() == name).map(|(_, value)| value.trim())
    };
    if field("flags")?.split(' ').any(|flag| flag == "hypervisor") {
        return None;
    }
    let number = |name: &str| field(name)?.parse().ok();
    let vendor = match field("vendor_id")? {
        "GenuineIntel" => CpuVendor::Intel,
        "AuthenticAMD" => CpuVendor::Amd,
        _ => return None,
    };
    Some(CpuMicrocodeInfo {
        vendor,
        family: number("cpu family")?,
        model: number("model")?,
        stepping: number("stepping")?,
        platform,
        revision,
    })
}

impl CpuMicrocodeInfo {
    /// Returns the path of this CPU's microcode file below `/lib/firmware`, as the kernel names it.
    fn firmware_path(self) -> String {
        let Self { vendor, family, model, stepping, .. } = self;
        match vendor {
            CpuVendor::Intel => format!("intel-ucode/{family:02x}-{model:02x}-{stepping:02x}"),
            CpuVendor::Amd if family < 0x15 => "amd-ucode/microcode_amd.bin".to_owned(),
            CpuVendor::Amd => format!("amd-ucode/microcode_amd_fam{family:02x}h.bin"),
        }
    }

    /// Returns the processor signature as CPUID leaf 1 reports it.
    fn signature(self) -> u32 {
        let base = self.family.min(0xf);
        let extended = self.family - base;
        let (low, high) = (self.model & 0xf, self.model >> 4);
        extended << 20 | high << 16 | base << 8 | low << 4 | self.stepping
    }

    /// Returns the newest microcode revision for this CPU in the contents of a firmware file.
    fn newest_revision(self, file: &[u8]) -> Option<u32> {
        match self.vendor {
            CpuVendor::Intel => self.newest_intel_revision(file),
            CpuVendor::Amd => self.newest_amd_revision(file),
        }
    }

    /// Parses Intel's format: a sequence of updates, each with a 48-byte header (Intel SDM, volume
    /// 3, "Microcode Update"). A table after an update's data lists further processors that it
    /// applies to.
    fn newest_intel_revision(self, mut file: &[u8]) -> Option<u32> {
        let mut newest = None;
        while !file.is_empty() {
            let (data, total) = match (read_u32_le(file, 28)?, read_u32_le(file, 32)?) {
                (0, _) => (2000, 2048),
                (data, total) => (data as usize, total as usize),
            };
            let update = file.get(..total).filter(|update| update.len() >= 48)?;
            let fits = |at: usize, flags: usize| {
                let platforms = read_u32_le(update, flags)?;
                let is_our_platform = platforms & self.platform != 0 || platforms == self.platform;
                Some(read_u32_le(update, at)? == self.signature() && is_our_platform)
            };
            let table = 48 + data;
            let extended_count =
                if total > table { read_u32_le(update, table)? as usize } else { 0 };
            let offsets = (0..extended_count).map(|n| table + 20 + 12 * n).map(|at| (at, at + 4));
            if [(12, 24)]
                .into_iter()
                .chain(offsets)
                .any(|(at, flags)| fits(at, flags) == Some(true))
            {
                newest = newest.max(Some(read_u32_le(update, 4)?));
            }
            file = &file[total..];
        }
        newest
    }

    /// Parses AMD's format: a table that maps processor signatures to equivalence ids, followed by
    /// patches for these ids. This follows the kernel's `arch/x86/kernel/cpu/microcode/amd.c`.
    fn newest_amd_revision(self, file: &[u8]) -> Option<u32> {
        const AMD_MICROCODE_MAGIC: u32 = 0x0041_4d44;
        if read_u32_le(file, 0)? != AMD_MICROCODE_MAGIC || read_u32_le(file, 4)? != 0 {
            return None;
        }
        let length = read_u32_le(file, 8)? as usize;
        let table = file.get(12..12 + length)?;
        let row = table
            .as_chunks::<16>()
            .0
            .iter()
            .find(|&row| read_u32_le(row, 0) == Some(self.signature()))?;
        let equivalence_id = read_u16_le(row, 12)?;
        let mut rest = &file[12 + length..];
        let mut newest = None;
        // Stop at the first section that is not a patch: a table for other processors may follow.
        while read_u32_le(rest, 0) == Some(1) {
            let patch = rest.get(8..8 + read_u32_le(rest, 4)? as usize)?;
            if read_u16_le(patch, 24)? == equivalence_id {
                newest = newest.max(Some(read_u32_le(patch, 4)?));
            }
            rest = &rest[8 + patch.len()..];
        }
        newest
    }
}

fn read_u32_le(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn read_u16_le(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_CPUINFO: &str = "processor\t: 0\nvendor_id\t: GenuineIntel\ncpu family\t: 6\nmodel\t\t: 85\n\
        model name\t: Intel(R) Xeon(R)\nstepping\t: 4\nmicrocode\t: 0x2006e05\nflags\t\t: fpu vme sse2\n\n\
        processor\t: 1\n";
    const SAMPLE_INTEL_CPU: CpuMicrocodeInfo = CpuMicrocodeInfo {
        vendor: CpuVendor::Intel,
        family: 6,
        model: 85,
        stepping: 4,
        platform: 0x80,
        revision: 0x0200_6e05,
    };
    const SAMPLE_AMD_CPU: CpuMicrocodeInfo = CpuMicrocodeInfo {
        vendor: CpuVendor::Amd,
        family: 0x19,
        model: 0x11,
        stepping: 1,
        platform: 0,
        revision: 0x0a10_1148,
    };

    fn words_to_le_bytes(words: &[u32]) -> Vec<u8> {
        words.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// Builds an Intel microcode update with four words of data, and `more` as its extended
    /// signature table.
    fn build_intel_microcode_update(
        revision: u32,
        signature: u32,
        flags: u32,
        more: &[(u32, u32)],
    ) -> Vec<u8> {
        let table = if more.is_empty() { 0 } else { 20 + 12 * u32::try_from(more.len()).unwrap() };
        let mut words =
            vec![1, revision, 0, signature, 0, 1, flags, 16, 48 + 16 + table, 0, 0, 0, 7, 7, 7, 7];
        if !more.is_empty() {
            words.extend([u32::try_from(more.len()).unwrap(), 0, 0, 0, 0]);
            words.extend(more.iter().flat_map(|(signature, flags)| [*signature, *flags, 0]));
        }
        words_to_le_bytes(&words)
    }

    fn build_amd_microcode_container(signature: u32, kind: u32, patches: &[(u32, u32)]) -> Vec<u8> {
        let table = [0x0aa0_0f02, 0, 0, 0x00ff, signature, 0, 0, kind, 0, 0, 0, 0];
        let mut words = vec![0x0041_4d44, 0, 48];
        words.extend(table);
        for (revision, kind) in patches {
            words.extend([1, 32, 0, *revision, 0, 0, 0, 0, *kind, 0]);
        }
        words_to_le_bytes(&words)
    }

    #[test]
    fn the_first_core_identifies_the_cpu_and_guests_are_ignored() {
        assert_eq!(parse_cpuinfo(SAMPLE_CPUINFO, 0x0200_6e05, 0x80), Some(SAMPLE_INTEL_CPU));
        assert_eq!(SAMPLE_INTEL_CPU.firmware_path(), "intel-ucode/06-55-04");
        assert_eq!(SAMPLE_INTEL_CPU.signature(), 0x0005_0654);
        assert_eq!(SAMPLE_AMD_CPU.firmware_path(), "amd-ucode/microcode_amd_fam19h.bin");
        assert_eq!(SAMPLE_AMD_CPU.signature(), 0x00a1_0f11);
        let guest = SAMPLE_CPUINFO.replace("sse2", "sse2 hypervisor");
        assert_eq!(parse_cpuinfo(&guest, 1, 1), None);
        assert_eq!(parse_cpuinfo("", 1, 1), None);
        assert_eq!(parse_cpuinfo(&SAMPLE_CPUINFO.replace("GenuineIntel", "Other"), 1, 1), None);
    }

    #[test]
    fn the_newest_intel_revision_for_this_platform_is_found() {
        let ours = SAMPLE_INTEL_CPU.signature();
        let file = [
            build_intel_microcode_update(5, ours, 0x80, &[]),
            build_intel_microcode_update(9, ours, 0x01, &[]),
            build_intel_microcode_update(
                7,
                0x0005_0653,
                0x80,
                &[(0x0005_0657, 0xff), (ours, 0x81)],
            ),
            build_intel_microcode_update(8, 0x0005_0653, 0x80, &[]),
        ]
        .concat();
        assert_eq!(SAMPLE_INTEL_CPU.newest_revision(&file), Some(7));
        assert_eq!(
            SAMPLE_INTEL_CPU.newest_revision(&build_intel_microcode_update(
                8,
                0x0005_0653,
                0x80,
                &[]
            )),
            None
        );
        assert_eq!(SAMPLE_INTEL_CPU.newest_revision(&file[..100]), None);
        assert_eq!(SAMPLE_INTEL_CPU.newest_revision(&[0; 64]), None);
    }

    #[test]
    fn the_newest_amd_revision_for_this_cpu_is_found() {
        let file = build_amd_microcode_container(
            SAMPLE_AMD_CPU.signature(),
            0xa111,
            &[(3, 0xa111), (9, 0xa112), (5, 0xa111)],
        );
        assert_eq!(SAMPLE_AMD_CPU.newest_revision(&file), Some(5));
        assert_eq!(
            SAMPLE_AMD_CPU.newest_revision(&build_amd_microcode_container(
                0x00a1_0f12,
                0xa112,
                &[(9, 0xa112)]
            )),
            None
        );
        assert_eq!(SAMPLE_AMD_CPU.newest_revision(&file[..70]), None);
        assert_eq!(SAMPLE_AMD_CPU.newest_revision(&[0; 64]), None);
    }

    #[test]
    fn only_a_newer_revision_installed_since_boot_needs_a_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let layout =
            SystemPathLayout::for_root_dir(dir.path(), dir.path(), &dir.path().join("apt.conf"));
        let write = |path: &str, content: &[u8]| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        assert_eq!(microcode_reboot_evidence(&layout), Evidence::No);
        write("proc/cpuinfo", SAMPLE_CPUINFO.as_bytes());
        write("sys/devices/system/cpu/cpu0/microcode/version", b"0x2006e05\n");
        write("sys/devices/system/cpu/cpu0/microcode/processor_flags", b"0x80\n");
        assert_eq!(microcode_reboot_evidence(&layout), Evidence::No);
        write(
            "lib/firmware/intel-ucode/06-55-04",
            &build_intel_microcode_update(0x0200_6e05, 0x50654, 0x80, &[]),
        );
        assert_eq!(microcode_reboot_evidence(&layout), Evidence::No);
        write(
            "lib/firmware/intel-ucode/06-55-04",
            &build_intel_microcode_update(0x0200_7006, 0x50654, 0x80, &[]),
        );
        let reasons = vec!["microcode 0x2007006 is installed, 0x2006e05 runs".to_owned()];
        assert_eq!(microcode_reboot_evidence(&layout), Evidence::Yes { reasons });
    }
}
