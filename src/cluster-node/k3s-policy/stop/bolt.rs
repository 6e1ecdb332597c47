//! Reads a bbolt database, the B+tree in one file in which containerd stores its containers. Numbers have the byte
//! order of the host. A damaged file gives `None`.

const MAGIC: u32 = 0xED0C_DAED;
/// The size of the header of a page, of an element of a page, and of the header of a bucket.
const HEADER_BYTES: usize = 16;
/// The part of a meta page, after its header, that the checksum covers.
const META_BYTES: usize = 56;
const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
/// Limit of the depth of a tree, which ends a cycle of pages.
const MAX_DEPTH: usize = 32;

/// A bucket: a tree of keys, whose values are bytes or further buckets.
#[derive(Clone, Copy)]
pub(super) struct Bucket<'a> {
    file: &'a [u8],
    page_size: usize,
    /// The bytes from the start of its root page.
    root: &'a [u8],
}

fn bytes<const N: usize>(from: &[u8], at: usize) -> Option<[u8; N]> {
    from.get(at..)?.first_chunk().copied()
}

/// The 32-bit number at the offset `at`.
fn size32(from: &[u8], at: usize) -> Option<usize> {
    u32::from_ne_bytes(bytes(from, at)?).try_into().ok()
}

fn size64(from: &[u8], at: usize) -> Option<usize> {
    u64::from_ne_bytes(bytes(from, at)?).try_into().ok()
}

/// A meta page. The later transaction compares as greater.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Meta {
    transaction: u64,
    page_size: usize,
    /// The number of the root page.
    root: usize,
}

/// The meta page at `at`, if its checksum (FNV-1a) is right.
fn meta(file: &[u8], at: usize) -> Option<Meta> {
    // The offsets after the page header: the magic number at 0, the page size at 8, the root page at 16, the id of the
    // transaction at 48, and the checksum at 56.
    let fields = file.get(at..)?.get(HEADER_BYTES..)?;
    let sum = base::text::hash(bytes::<META_BYTES>(fields, 0)?);
    let is_valid = bytes(fields, 0)? == MAGIC.to_ne_bytes() && bytes(fields, META_BYTES)? == sum.to_ne_bytes();
    if !is_valid {
        return None;
    }
    Some(Meta {
        transaction: u64::from_ne_bytes(bytes(fields, 48)?),
        page_size: size32(fields, 8)?,
        root: size64(fields, 16)?,
    })
}

/// Returns the key of an element, and the bytes after the key, where a leaf has its value. At the offset `at`, the
/// element has two 32-bit numbers: the distance from the element to its key, and the key's size.
fn key_and_rest(element: &[u8], at: usize) -> Option<(&[u8], &[u8])> {
    let distance = size32(element, at)?;
    let key_size = size32(element, at + 4)?;
    element.get(distance..)?.split_at_checked(key_size)
}

impl<'a> Bucket<'a> {
    /// The root bucket of the last complete transaction.
    pub(super) fn open(file: &'a [u8]) -> Option<Bucket<'a>> {
        // The file starts with two meta pages, so the page size is the offset of the second.
        let second_meta_at = size32(file, HEADER_BYTES + 8)?;
        let Meta { page_size, root, .. } = meta(file, 0).max(meta(file, second_meta_at))?;
        Bucket { file, page_size, root: file }.at(root)
    }

    /// The tree whose root is the page with this number.
    fn at(self, page: usize) -> Option<Bucket<'a>> {
        Some(Bucket { root: self.file.get(page.checked_mul(self.page_size)?..)?, ..self })
    }

    /// The bucket `name` in this one.
    pub(super) fn bucket(self, name: &str) -> Option<Bucket<'a>> {
        let value = self.get(name)?;
        match size64(value, 0)? {
            // A small bucket has its only page inside the value.
            0 => Some(Bucket { root: value.get(HEADER_BYTES..)?, ..self }),
            page => self.at(page),
        }
    }

    /// The value of `key` in this bucket.
    pub(super) fn get(mut self, key: &str) -> Option<&'a [u8]> {
        for _ in 0..MAX_DEPTH {
            let page = self.root;
            // The page header has the kind of the page at 8, and the number of its elements at 10.
            let kind = u16::from_ne_bytes(bytes(page, 8)?);
            let count = u16::from_ne_bytes(bytes(page, 10)?);
            let mut elements = (1..=usize::from(count)).filter_map(|number| page.get(number * HEADER_BYTES..));

            match kind {
                LEAF_PAGE => {
                    // A leaf element has four 32-bit numbers: flags, the key's distance and size, and the value's size.
                    return elements.find_map(|element| {
                        let (_, rest) = key_and_rest(element, 4).filter(|(found, _)| *found == key.as_bytes())?;
                        rest.get(..size32(element, 12)?)
                    });
                }
                BRANCH_PAGE => {
                    // A branch element has the distance and size of the child's first key, and at 8 the child's page.
                    let child =
                        elements.rfind(|it| key_and_rest(it, 0).is_some_and(|(first, _)| first <= key.as_bytes()))?;
                    self = self.at(size64(child, 8)?)?;
                }
                _ => return None,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::{BRANCH_PAGE, Bucket, LEAF_PAGE, MAGIC};

    const PAGE_BYTES: usize = 256;

    /// A page. The value of a branch's element is the number of a page, in one byte.
    fn page(kind: u16, entries: &[(&str, &[u8])]) -> Vec<u8> {
        let count = u16::try_from(entries.len()).unwrap();
        let mut page = [&[0; 8][..], &kind.to_ne_bytes(), &count.to_ne_bytes(), &[0; 4]].concat();
        let mut data = Vec::new();
        for (number, (key, value)) in entries.iter().enumerate() {
            let [at, key_size, size] = [(entries.len() - number) * 16 + data.len(), key.len(), value.len()]
                .map(|size| u32::try_from(size).unwrap().to_ne_bytes());
            page.extend(match kind {
                LEAF_PAGE => [[0; 4], at, key_size, size].concat(),
                _ => [&at[..], &key_size, &u64::from(value[0]).to_ne_bytes()].concat(),
            });
            data.extend([key.as_bytes(), value].concat());
        }
        [page, data].concat()
    }

    fn meta(transaction: u64, root: u64) -> Vec<u8> {
        let head = [MAGIC, 2, 256, 0].map(u32::to_ne_bytes).concat();
        let meta = [head, [root, 0, 0, 0, transaction].map(u64::to_ne_bytes).concat()].concat();
        let sum = base::text::hash(meta.clone());
        [&[0; 16][..], &meta, &sum.to_ne_bytes()].concat()
    }

    #[test]
    fn the_last_complete_transaction_is_read_and_damage_is_no_panic() {
        let inline = [vec![0; 16], page(LEAF_PAGE, &[("k", b"inner")])].concat();
        let pages = [
            meta(6, 3),
            meta(7, 2),
            page(BRANCH_PAGE, &[("a", &[3]), ("m", &[4]), ("x", &[2])]),
            page(LEAF_PAGE, &[("a", b"1"), ("b", b"2")]),
            page(LEAF_PAGE, &[("m", b"3"), ("n", &inline)]),
        ];
        let mut file: Vec<u8> =
            pages.iter().flat_map(|page| [&page[..], &vec![0; PAGE_BYTES - page.len()]].concat()).collect();

        let root = Bucket::open(&file).unwrap();
        assert_eq!(["b", "m", "c", "0", "y"].map(|key| root.get(key)), [Some(&b"2"[..]), Some(b"3"), None, None, None]);
        assert_eq!(root.bucket("n").unwrap().get("k"), Some(&b"inner"[..]));

        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 0xff;
            for file in [&damaged[..], &file[..at]] {
                assert!(Bucket::open(file).and_then(|root| root.bucket("n")?.get("z")).is_none());
            }
        }

        file[PAGE_BYTES + 40] ^= 1;
        let older = Bucket::open(&file).unwrap();
        assert_eq!(older.get("a"), Some(&b"1"[..]));
        assert_eq!(older.get("m"), None);
    }
}
