//! Tests staging a system image from a channel: its chunks are downloaded over HTTP, sent through a
//! pipe, and written to an image slot's directory.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::PathBuf,
};

use lockkeeper_channel::ChannelErrorKind;
use lockkeeper_chunks::wire;
use lockkeeper_core::packages::plan::SystemImage;
use lockkeeper_download::{chunks, remote::MirrorTransport};
use lockkeeper_host::clock;
use lockkeeper_image_slots::ImageSlotName;
use lockkeeper_images::{slots::incoming::IncomingImage, storage::SlotStorage};
use lockkeeper_releases::index::ChunkIndex;
use support::server::{FileServer, HttpFault};

use super::lab::{ChannelFixture, DOWNLOAD_OPTIONS};

/// Returns pseudo-random bytes, so that no two chunks of a test image are equal.
pub fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(seed | 1);
        u8::try_from(state >> 58).unwrap()
    };
    (0..length).map(next).collect()
}

/// A channel that has one image, and the image slots of a machine that downloads it.
struct ImageFixture {
    lab: ChannelFixture,
    storage: SlotStorage,
    image: SystemImage,
    index: ChunkIndex,
    data_path: String,
    contents: Vec<u8>,
}

impl ImageFixture {
    async fn new(contents: Vec<u8>) -> Self {
        let lab = ChannelFixture::new().await;
        let file = lab.dir.path().join("image.erofs");
        fs::write(&file, &contents).unwrap();
        let mut publisher = lab.publisher();
        let image = publisher.put_system_image(&file, "12.9").unwrap();
        publisher.commit(clock::wall_clock_now()).await.unwrap();
        let channel = lab.open().await.unwrap();
        let index = channel.fetch_chunk_index(&image).await.unwrap();
        let data_path = channel.chunk_data_path(&image).unwrap();
        fs::create_dir_all(lab.dir.path().join("root/.slots")).unwrap();
        let storage = SlotStorage::at_root(&lab.dir.path().join("root"));
        Self { lab, storage, image, index, data_path, contents }
    }

    fn incoming(&self) -> IncomingImage<'_> {
        IncomingImage::new(&self.storage, ImageSlotName::A, &self.image, &self.index).unwrap()
    }

    fn partial_image_path(&self) -> PathBuf {
        self.storage.staging_dir(ImageSlotName::A).join("image.erofs")
    }

    fn is_image_complete(&self) -> bool {
        fs::read(self.partial_image_path()).is_ok_and(|text| text == self.contents)
    }

    /// Stages the image as the agent and the executor do, and returns the number of bytes
    /// downloaded.
    async fn stage(&self, remote: &MirrorTransport) -> Result<u64, String> {
        let file = self.incoming().begin_or_resume_download().map_err(|error| error.to_string())?;
        let missing_ranges =
            self.incoming().missing_chunks(&file).map_err(|error| error.to_string())?;
        let (receiver, start) = io::pipe().unwrap();
        let mut sender = wire::chunk_pipe_sender(start.into()).unwrap();
        let (place, image, index) = (self.storage.clone(), self.image.clone(), self.index.clone());
        let receive_task = tokio::task::spawn_blocking(move || {
            let incoming = IncomingImage::new(&place, ImageSlotName::A, &image, &index).unwrap();
            incoming.receive_and_verify_chunks(&file, receiver).map(drop)
        });
        let sent = chunks::download_image_chunks(
            remote,
            &self.data_path,
            &self.index,
            &missing_ranges,
            &mut sender,
        )
        .await;
        drop(sender);
        let outcome = receive_task.await.unwrap().map_err(|error| error_chain(&error));
        match sent {
            Err(error @ chunks::ChunkDownloadError::Fetch(_)) => Err(error.to_string()),
            sent => outcome.map(|()| sent.unwrap()),
        }
    }
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let cause = error.source().map(|cause| format!(": {}", error_chain(cause)));
    format!("{error}{}", cause.unwrap_or_default())
}

#[tokio::test]
async fn image_is_downloaded_completely_and_only_once() {
    let machine = ImageFixture::new(random_bytes(7, 3 << 20)).await;
    let remote = machine.lab.remote();
    let downloaded = machine.stage(&remote).await.unwrap();
    assert_eq!(downloaded, machine.index.data_file_size());
    assert!(machine.is_image_complete());
    assert_eq!(machine.stage(&remote).await, Ok(0));
    assert_eq!(IncomingImage::download_percent(&machine.storage, &machine.image), Some(100));
}

#[tokio::test]
async fn interrupted_image_download_resumes() {
    let machine = ImageFixture::new(random_bytes(8, 3 << 20)).await;
    let total = machine.index.data_file_size();
    let incoming = machine.incoming();
    let file = incoming.begin_or_resume_download().unwrap();
    let missing_ranges = incoming.missing_chunks(&file).unwrap();
    let mut stream = Vec::new();
    chunks::download_image_chunks(
        &machine.lab.remote(),
        &machine.data_path,
        &machine.index,
        &missing_ranges,
        &mut stream,
    )
    .await
    .unwrap();
    let cut = incoming.receive_and_verify_chunks(&file, &stream[..stream.len() / 2]).unwrap_err();
    assert!(error_chain(&cut).contains("chunks ended early"), "{}", error_chain(&cut));
    drop(file);
    // Simulate a power loss that left one page of zeros in otherwise correct data.
    let file = File::options().write(true).open(machine.partial_image_path()).unwrap();
    file.write_all_at(&[0; 4096], 8192).unwrap();
    let downloaded = machine.stage(&machine.lab.remote()).await.unwrap();
    assert!(downloaded > total / 3 && downloaded < total * 2 / 3, "{downloaded} of {total}");
    assert!(machine.is_image_complete());
}

#[tokio::test]
async fn chunks_present_in_another_image_slot_are_not_downloaded() {
    let old = random_bytes(9, 3 << 20);
    let new = [&old[..1 << 20], &random_bytes(10, 100_000), &old[1 << 20..]].concat();
    let machine = ImageFixture::new(new).await;
    fs::create_dir_all(machine.storage.published_contents_dir(ImageSlotName::B)).unwrap();
    fs::write(machine.storage.published_contents_dir(ImageSlotName::B).join("image.erofs"), &old)
        .unwrap();
    let downloaded = machine.stage(&machine.lab.remote()).await.unwrap();
    assert!(machine.is_image_complete());
    assert!(downloaded < 300_000, "downloaded {downloaded} bytes, but only 100000 are new");
    let requests = machine.lab.server.requests();
    let parts = requests.iter().filter(|asked| asked.contains(".data")).count();
    assert!(parts <= 3, "{requests:?}");
}

#[tokio::test]
async fn bad_image_downloads_fail_with_a_reason_and_a_retry_succeeds() {
    let machine = ImageFixture::new(random_bytes(11, 2 << 20)).await;
    let original =
        fs::read(machine.lab.channel_dir().join("public").join(&machine.data_path)).unwrap();
    let data = machine.lab.channel_dir().join("public").join(&machine.data_path);
    let mut corrupt = original.clone();
    corrupt[original.len() - 100] ^= 1;
    fs::write(&data, &corrupt).unwrap();
    let message = machine.stage(&machine.lab.remote()).await.unwrap_err();
    assert!(message.contains("does not match the signed"), "{message}");
    fs::write(&data, &original[..original.len() / 2]).unwrap();
    let message = machine.stage(&machine.lab.remote()).await.unwrap_err();
    assert!(
        message.contains("the response ended early") || message.contains("wrong byte range"),
        "{message}"
    );
    for (fault, expected) in [
        (HttpFault::Status(404), "404"),
        (HttpFault::IgnoreRange, "ignored the range request"),
        (HttpFault::WrongRange, "wrong byte range"),
        (HttpFault::Compressed, "compressed"),
    ] {
        machine.lab.server.inject_fault(".data", fault);
        let message = machine.stage(&machine.lab.remote()).await.unwrap_err();
        assert!(message.contains(expected), "{message}");
        machine.lab.server.clear_faults();
    }
    fs::write(&data, &original).unwrap();
    machine.stage(&machine.lab.remote()).await.unwrap();
    assert!(machine.is_image_complete());
}

#[tokio::test]
async fn assembled_image_with_the_wrong_digest_is_discarded() {
    let mut machine = ImageFixture::new(random_bytes(12, 1 << 20)).await;
    machine.image.sha256 = "0f".repeat(32);
    let message = machine.stage(&machine.lab.remote()).await.unwrap_err();
    assert!(message.contains("the assembled image has the SHA-256"), "{message}");
    assert!(
        !machine.storage.staging_dir(ImageSlotName::A).exists(),
        "the partial image must be removed"
    );
}

#[tokio::test]
async fn size_mismatch_is_rejected_before_anything_is_written() {
    let machine = ImageFixture::new(random_bytes(13, 1 << 20)).await;
    let larger = SystemImage { size: machine.image.size + 1, ..machine.image.clone() };
    let message = IncomingImage::new(&machine.storage, ImageSlotName::A, &larger, &machine.index)
        .unwrap_err();
    assert!(message.to_string().contains("the chunk index describes 1048576 bytes"), "{message}");
    let refused = machine.lab.open().await.unwrap().fetch_chunk_index(&larger).await.unwrap_err();
    assert_eq!(refused.kind, ChannelErrorKind::InvalidDocument, "{refused}");
    assert!(!machine.storage.staging_dir(ImageSlotName::A).exists());
}

#[tokio::test]
async fn next_mirror_completes_a_truncated_image_download() {
    let machine = ImageFixture::new(random_bytes(14, 3 << 20)).await;
    let mirror = FileServer::serve(&machine.lab.channel_dir().join("public")).await;
    let urls = [machine.lab.server.url.clone(), mirror.url.clone()];
    let remote = MirrorTransport::new(&urls, None, DOWNLOAD_OPTIONS).unwrap();
    machine.lab.server.inject_fault(".data", HttpFault::Truncated(1000));
    machine.stage(&remote).await.unwrap();
    assert!(machine.is_image_complete());
    assert!(mirror.requests().iter().any(|asked| asked.contains(".data")));
}

#[tokio::test]
async fn mirror_with_corrupt_chunks_is_skipped() {
    let machine = ImageFixture::new(random_bytes(16, 3 << 20)).await;
    let copy = machine.lab.dir.path().join("bad").join(&machine.data_path);
    fs::create_dir_all(copy.parent().unwrap()).unwrap();
    let mut data =
        fs::read(machine.lab.channel_dir().join("public").join(&machine.data_path)).unwrap();
    for byte in data.iter_mut().step_by(10_000) {
        *byte ^= 1;
    }
    fs::write(&copy, &data).unwrap();
    let bad = FileServer::serve(&machine.lab.dir.path().join("bad")).await;
    let urls = [bad.url.clone(), machine.lab.server.url.clone()];
    machine.stage(&MirrorTransport::new(&urls, None, DOWNLOAD_OPTIONS).unwrap()).await.unwrap();
    assert!(machine.is_image_complete());
    assert!(!bad.requests().is_empty());
}

#[tokio::test]
async fn good_mirror_is_not_blamed_for_corrupt_bytes_from_another_mirror() {
    let machine = ImageFixture::new(random_bytes(17, 200_000)).await;
    let copy = machine.lab.dir.path().join("bad").join(&machine.data_path);
    fs::create_dir_all(copy.parent().unwrap()).unwrap();
    fs::write(&copy, vec![1; usize::try_from(machine.index.data_file_size()).unwrap()]).unwrap();
    let bad = FileServer::serve(&machine.lab.dir.path().join("bad")).await;
    bad.inject_fault(".data", HttpFault::CutOnce(1000));
    let good = &machine.lab.server;
    let urls = [bad.url.clone(), good.url.clone()];
    machine.stage(&MirrorTransport::new(&urls, None, DOWNLOAD_OPTIONS).unwrap()).await.unwrap();
    assert!(machine.is_image_complete());
    assert_eq!(bad.requests().len(), 1);
    let parts: Vec<_> =
        good.requests().into_iter().filter(|asked| asked.contains(".data")).collect();
    assert!(parts.len() == 2 && parts[0].contains("from 1000 to"), "{parts:?}");
    assert!(parts[1].contains("from 0 to"), "{parts:?}");
}

#[tokio::test]
async fn only_mirror_is_retried_after_it_disconnects() {
    let machine = ImageFixture::new(random_bytes(18, 200_000)).await;
    machine.lab.server.inject_fault(".data", HttpFault::CutOnce(1000));
    machine.stage(&machine.lab.remote()).await.unwrap();
    assert!(machine.is_image_complete());
    let requests = machine.lab.server.requests();
    assert!(requests.iter().any(|asked| asked.contains(".data from 1000 to")), "{requests:?}");
}

#[tokio::test]
async fn existing_image_is_reused_and_copied_to_mirrors() {
    let machine = ImageFixture::new(random_bytes(15, 1 << 20)).await;
    let file = machine.lab.dir.path().join("image.erofs");
    let mut publisher = machine.lab.publisher();
    assert_eq!(publisher.put_system_image(&file, "12.9").unwrap(), machine.image);
    publisher.commit(clock::wall_clock_now()).await.unwrap();
    let copy = machine.lab.dir.path().join("copy");
    let root = machine.lab.dir.path().join("root.json");
    let remote = machine.lab.remote();
    let client = lockkeeper_channel::client::ChannelClient::new(&root, &copy.join(".seen"));
    lockkeeper_publish::mirror::mirror_channel(remote, &client, &copy).await.unwrap();
    let mirrored = fs::read(copy.join(&machine.data_path)).unwrap();
    let original =
        fs::read(machine.lab.channel_dir().join("public").join(&machine.data_path)).unwrap();
    assert!(mirrored == original);
    assert_eq!(machine.index.data_file_size(), mirrored.len() as u64);
}
