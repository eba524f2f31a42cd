//! A scrub finds damage that the page cache hides.

use std::fs;
use std::os::unix::fs::FileExt;

use memchr::memmem;
use support::client::{Client, text_of};
use support::faults::SmallDisk;
use support::process::{program, server};
use support::{sealing, small_node, test_dir};

/// The disk is an image, which is changed below its mounted file system. The node repairs both files from the
/// page cache, unless the system has evicted their pages meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn damage_below_the_page_cache_is_found() {
    let dir = test_dir();
    let image = dir.path().join("image");
    let Some(disk) = SmallDisk::of_image(&image, &dir.path().join("disk"), 64 << 20) else { return };
    let node = sealing(small_node(&dir)).with_data_dir(&disk.path().join("data"));
    let process = node.start().unwrap();
    let client = Client::of(&process);
    client.create("sealed").await;
    client.append("sealed", "in a sealed file").await.expect(201);
    client.wipe_until_sealed().await;
    client.create("new").await;
    client.append("new", "in the newest segment").await.expect(201);
    let mut sealed = support::files::files(node.data_dir());
    sealed.retain(|file| file.extension().is_some_and(|extension| extension == "sealed"));
    let sealed = fs::read(&sealed[0]).unwrap();
    let device = fs::OpenOptions::new().write(true).open(&image).unwrap();
    let bytes = fs::read(&image).unwrap();
    for text in [&sealed[..], b"in the newest segment"] {
        for at in memmem::find_iter(&bytes, text).map(|at| at + text.len() - 1) {
            device.write_all_at(&[bytes[at] ^ 4], at as u64).unwrap();
        }
    }

    let scrubbed = program(&server()).args(["scrub", "--url", &process.url("")]).output().unwrap();
    let said = String::from_utf8_lossy(&scrubbed.stdout);
    assert_eq!(client.metric("fastpaca_damaged_reads_total").await, 2.0, "{scrubbed:?}");
    assert_eq!(scrubbed.status.success(), !said.contains("lost"), "{scrubbed:?}");
    for (id, text) in [("sealed", "in a sealed file"), ("new", "in the newest segment")] {
        assert!(said.contains(&format!("lost\t{id}\t")) || text_of(&client.log(id).await[0]) == text);
    }
}
