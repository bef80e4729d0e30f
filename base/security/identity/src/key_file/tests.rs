//! Reading and writing of key files. `AQEB` is the Base64 form of the bytes 1, 1, 1. In names,
//! `dek` is the data key of the Raft log, and `kek` the unlock key, which encrypts the file.

use super::*;
use crate::PrivateKey;

fn key_file() -> KeyFile {
    KeyFile::parse(&PrivateKey::generate().unwrap().to_pem()).unwrap()
}

#[test]
fn headers_survive_roundtrip_and_key_replacement() {
    let mut file = key_file();
    assert_eq!(file.raft_dek().unwrap(), None);
    assert_eq!(file.kek_version().unwrap(), 0);
    let dek = DataKey::generate().unwrap();
    let pending = DataKey::new([9; 32]);
    file.set_raft_dek(Some(&dek));
    file.set_raft_dek_pending(Some(&pending));
    file.set_kek_version(42);
    let note = Zeroizing::new("kept as it is".to_owned());
    file.headers.insert("note".to_owned(), note);

    let mut parsed = KeyFile::parse(&file.to_text()).unwrap();
    assert_eq!(parsed, file);
    let new_key = PrivateKey::generate().unwrap();
    parsed.set_key_pem(&new_key.to_pem()).unwrap();
    assert_eq!(parsed.key_pem(), new_key.to_pem());
    assert_eq!(parsed.raft_dek().unwrap(), Some(dek));
    assert_eq!(parsed.raft_dek_pending().unwrap(), Some(pending));
    assert_eq!(parsed.kek_version().unwrap(), 42);
    assert_eq!(parsed.header("note"), Some("kept as it is"));

    parsed.set_raft_dek_pending(None);
    assert_eq!(KeyFile::parse(&parsed.to_text()).unwrap().raft_dek_pending().unwrap(), None);
}

#[test]
fn key_pem_omits_headers() {
    let mut file = key_file();
    file.set_raft_dek(Some(&DataKey::new([1; 32])));
    assert!(file.to_text().contains("raft-dek: AQEB"));
    assert!(!file.key_pem().contains("raft-dek"));
    PrivateKey::from_pem(&file.key_pem()).unwrap();
}

#[test]
fn damaged_files_are_rejected() {
    let text = key_file().to_text();
    let certificate = text.replace("PRIVATE KEY", "CERTIFICATE");
    for damaged in ["", "nonsense", &text[..text.len() / 2], &certificate] {
        assert!(KeyFile::parse(damaged).is_err(), "{damaged:?}");
    }
    for value in ["AQEB", "not base64!", "="] {
        let mut file = key_file();
        for header in [RAFT_DEK, KEK_VERSION] {
            file.set_header(header, Some(Zeroizing::new(value.to_owned())));
        }
        assert!(matches!(file.raft_dek(), Err(KeyFileError::DataKey { header: RAFT_DEK })));
        assert!(matches!(file.kek_version(), Err(KeyFileError::Number { header: KEK_VERSION })));
    }
}

#[test]
fn debug_output_omits_keys() {
    let mut file = key_file();
    file.set_raft_dek(Some(&DataKey::new([1; 32])));
    let shown = format!("{file:?} {:?}", DataKey::new([1; 32]));
    assert!(!shown.contains("AQEB") && !shown.contains("1, 1"), "{shown}");
}
