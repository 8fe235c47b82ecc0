//! Encrypts and signs sixteen packets in parallel with AVX2 and AES-NI.
//!
//! CBC and MD5 are serial dependency chains, so one packet leaves most execution units idle, while
//! sixteen saturate them. The longest packet determines the cost. The output is identical to
//! [`Sealer`](super::Sealer)'s.
#![expect(
    clippy::indexing_slicing,
    reason = "arrays of constant sizes, and rows that are sized first"
)]

use core::{
    arch::x86_64::{
        __m128i, __m256i, _mm_aesenc_si128, _mm_aesenclast_si128, _mm_loadu_si128, _mm_set_epi8,
        _mm_set1_epi32, _mm_setr_epi8, _mm_setzero_si128, _mm_shuffle_epi8, _mm_slli_si128,
        _mm_storeu_si128, _mm_xor_si128, _mm256_add_epi8, _mm256_add_epi32, _mm256_and_si256,
        _mm256_broadcastsi128_si256, _mm256_cmpgt_epi8, _mm256_loadu_si256, _mm256_mulhi_epu16,
        _mm256_mullo_epi16, _mm256_or_si256, _mm256_permute2x128_si256, _mm256_set_m128i,
        _mm256_set1_epi8, _mm256_set1_epi32, _mm256_setzero_si256, _mm256_shuffle_epi8,
        _mm256_slli_epi32, _mm256_srli_epi32, _mm256_storeu_si256, _mm256_subs_epu8,
        _mm256_unpackhi_epi32, _mm256_unpackhi_epi64, _mm256_unpacklo_epi32, _mm256_unpacklo_epi64,
        _mm256_xor_si256,
    },
    ops::Range,
};

use super::{BLOCK, CHUNK, MESSAGE_KEY_SIZE, batch::Job, hex_digest};

/// Packets processed in parallel.
pub(super) const LANES: usize = 16;
/// Base64 characters per chunk: one MD5 block.
const TEXT: usize = 64;
/// 32-bit words per vector.
const WIDTH: usize = 8;

/// One chunk, or its base64 form, per lane.
type Texts = [[u8; TEXT]; LANES];
/// One MD5 word per lane.
type Word = [__m256i; LANES / WIDTH];

/// Reusable lane buffers. A value exists only if the CPU has the required features.
#[derive(Debug)]
pub(super) struct Lanes {
    /// Payloads.
    plain: Rows,
    /// The signed data: header fields, then the payload's wire form.
    signed: Rows,
    /// The range of each payload's wire form within its row.
    sealed: [Range<usize>; LANES],
}

impl Lanes {
    /// Returns `None` if the CPU lacks AES-NI or AVX2.
    pub(super) fn detect() -> Option<Self> {
        let has_all = is_x86_feature_detected!("aes") && is_x86_feature_detected!("avx2");
        has_all.then(|| Self {
            plain: Rows::default(),
            signed: Rows::default(),
            sealed: Default::default(),
        })
    }

    /// Runs up to sixteen jobs and returns their message keys.
    pub(super) fn seal(&mut self, jobs: &[Job<'_>]) -> [[u8; MESSAGE_KEY_SIZE]; LANES] {
        // SAFETY: `Lanes` is constructed only after both features were detected.
        #[expect(unsafe_code, reason = "the features are known at run time only")]
        unsafe {
            self.seal_all(jobs)
        }
    }

    /// The encrypted payload of this lane's last job.
    pub(super) fn sealed(&self, lane: usize) -> &[u8] {
        &self.signed.bytes[lane * self.signed.stride..][self.sealed[lane].clone()]
    }

    #[target_feature(enable = "aes,avx2")]
    fn seal_all(&mut self, jobs: &[Job<'_>]) -> [[u8; MESSAGE_KEY_SIZE]; LANES] {
        let Self { plain, signed, sealed } = self;
        plain.clear(jobs.iter().map(|job| job.payload.map_or(0, <[u8]>::len)));
        signed.clear(jobs.iter().map(|job| job.head.len() + job.sealed_size()));
        for (lane, job) in jobs.iter().enumerate() {
            signed.add(lane, job.head);
            sealed[lane] = job.head.len()..job.head.len() + job.sealed_size();
            if let Some(payload) = job.payload {
                plain.add(lane, payload);
                plain.pad(lane);
            }
        }

        let mut chains = Chains::new(jobs);
        let mut chunks: Texts = [[0; TEXT]; LANES];
        for at in (0..plain.longest()).step_by(CHUNK) {
            chains.encrypt(plain, at, &mut chunks);
            for (lane, chunk) in chunks.iter_mut().enumerate().take(jobs.len()) {
                let left = plain.left(lane, at);
                base64(chunk, left, signed.grow(lane, text_size(left)));
            }
        }
        (0..jobs.len()).for_each(|lane| signed.pad(lane));
        chains.restart();
        chains.sign(signed)
    }
}

/// The input buffer, with one row per lane.
#[derive(Debug, Default)]
struct Rows {
    bytes: Vec<u8>,
    /// The distance between rows: whole chunks, plus slack for one base64 block.
    stride: usize,
    sizes: [usize; LANES],
}

impl Rows {
    /// Clears the rows and reserves space for these sizes with padding.
    fn clear(&mut self, sizes: impl Iterator<Item = usize>) {
        self.stride = padded(sizes.max().unwrap_or_default()).next_multiple_of(CHUNK) + TEXT;
        self.bytes.resize(self.bytes.len().max(self.stride * LANES), 0);
        self.sizes = [0; LANES];
    }

    fn add(&mut self, lane: usize, bytes: &[u8]) {
        let size = self.sizes[lane];
        self.bytes[lane * self.stride + size..][..bytes.len()].copy_from_slice(bytes);
        self.sizes[lane] = size + bytes.len();
    }

    /// Extends a row by `size <= N <= TEXT` bytes. All `N` returned bytes are writable, because
    /// constant-size copies avoid a `memcpy` call.
    fn grow<const N: usize>(&mut self, lane: usize, size: usize) -> &mut [u8; N] {
        let end = lane * self.stride + self.sizes[lane];
        self.sizes[lane] += size;
        &mut self.bytes[end..].as_chunks_mut().0[0]
    }

    /// Applies PKCS #7 padding.
    fn pad(&mut self, lane: usize) {
        let filler = padded(self.sizes[lane]) - self.sizes[lane];
        *self.grow(lane, filler) = [u8::try_from(filler).unwrap_or_default(); BLOCK];
    }

    fn longest(&self) -> usize {
        self.sizes.iter().copied().max().unwrap_or_default()
    }

    /// The number of the lane's bytes in the chunk that starts at `at`.
    fn left(&self, lane: usize, at: usize) -> usize {
        self.sizes[lane].saturating_sub(at).min(CHUNK)
    }
}

const fn padded(size: usize) -> usize {
    (size / BLOCK + 1) * BLOCK
}

/// The base64 length of this many bytes.
const fn text_size(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

/// Applies MD5 padding: a one bit, zeros and the total bit length. The block holds 0, 24 or 44
/// characters, so the padding always fits.
fn pad_md5(block: &mut [u8; TEXT], filled: usize, size: usize) {
    debug_assert!(matches!(filled, 0 | 24 | 44));
    match filled {
        0 => *block = [0; TEXT],
        24 => block[24..].fill(0),
        _ => block[44..].fill(0),
    }
    block[filled] = 0x80;
    block[TEXT - 8..].copy_from_slice(&(size as u64 * 8).to_le_bytes());
}

/// Expanded keys and CBC chains of all lanes.
struct Chains {
    rounds: [[__m128i; LANES]; 11],
    iv: [__m128i; LANES],
    chain: [__m128i; LANES],
    /// Lanes in use, in steps of [`WIDTH`].
    count: usize,
}

impl Chains {
    #[target_feature(enable = "aes,avx2")]
    fn new(jobs: &[Job<'_>]) -> Self {
        let blank = [_mm_setzero_si128(); LANES];
        let (mut key, mut iv) = (blank, blank);
        for ((key, iv), job) in key.iter_mut().zip(&mut iv).zip(jobs) {
            (*key, *iv) = (load(&job.cipher.key), load(&job.cipher.iv));
        }
        let mut rounds = [blank; 11];
        rounds[0] = key;
        // Broadcasts the key's last word, rotated by one byte, so that AESENCLAST only substitutes.
        let turn = _mm_set1_epi32(0x0c0f_0e0d);
        let mut constant = 1;
        for round in &mut rounds[1..] {
            for key in &mut key {
                let word = _mm_shuffle_epi8(*key, turn);
                let word = _mm_aesenclast_si128(word, _mm_set1_epi32(constant));
                let sums = _mm_xor_si128(*key, _mm_slli_si128::<4>(*key));
                let sums = _mm_xor_si128(sums, _mm_slli_si128::<8>(sums));
                *key = _mm_xor_si128(sums, word);
            }
            *round = key;
            constant = if constant == 0x80 { 0x1b } else { constant << 1 };
        }
        Self { rounds, iv, chain: iv, count: jobs.len().next_multiple_of(WIDTH).min(LANES) }
    }

    /// Resets the chains to their IVs.
    fn restart(&mut self) {
        self.chain = self.iv;
    }

    /// Encrypts each row's chunk at `start`, up to the end of the longest row. Bytes past the end
    /// of shorter rows are encrypted too.
    #[target_feature(enable = "aes,avx2")]
    fn encrypt(&mut self, rows: &Rows, start: usize, chunks: &mut Texts) {
        let size = CHUNK.min(rows.longest() - start);
        for first in (0..self.count).step_by(WIDTH) {
            for at in (0..size).step_by(BLOCK) {
                let mut state = [_mm_setzero_si128(); WIDTH];
                for (lane, state) in state.iter_mut().enumerate() {
                    let place = (first + lane) * rows.stride + start + at;
                    let block = rows.bytes[place..].first_chunk().unwrap_or(&[0; BLOCK]);
                    let mixed = _mm_xor_si128(load(block), self.chain[first + lane]);
                    *state = _mm_xor_si128(mixed, self.rounds[0][first + lane]);
                }
                for keys in &self.rounds[1..10] {
                    for (lane, state) in state.iter_mut().enumerate() {
                        *state = _mm_aesenc_si128(*state, keys[first + lane]);
                    }
                }
                for (lane, state) in state.iter_mut().enumerate() {
                    *state = _mm_aesenclast_si128(*state, self.rounds[10][first + lane]);
                    self.chain[first + lane] = *state;
                    if let Some(place) = chunks[first + lane][at..].first_chunk_mut() {
                        store(place, *state);
                    }
                }
            }
        }
    }

    /// Computes each row's message key.
    #[target_feature(enable = "aes,avx2")]
    fn sign(&mut self, rows: &Rows) -> [[u8; MESSAGE_KEY_SIZE]; LANES] {
        let longest = rows.longest();
        let mut keys = [[0; MESSAGE_KEY_SIZE]; LANES];
        let (mut chunks, mut texts): (Texts, Texts) = ([[0; TEXT]; LANES], [[0; TEXT]; LANES]);
        let mut digests = Digests::new();
        for turn in 0..=longest / CHUNK {
            let at = turn * CHUNK;
            if at < longest {
                self.encrypt(rows, at, &mut chunks);
            }
            for (lane, (text, chunk)) in texts.iter_mut().zip(&mut chunks).enumerate() {
                let left = rows.left(lane, at);
                base64(chunk, left, text);
                if left < CHUNK {
                    pad_md5(text, text_size(left), text_size(rows.sizes[lane]));
                }
            }
            digests.update(&texts);
            let ends = |size: &usize| size / CHUNK == turn;
            if rows.sizes.iter().any(ends) {
                for ((key, digest), size) in keys.iter_mut().zip(digests.read()).zip(&rows.sizes) {
                    if ends(size) {
                        *key = hex_digest(digest);
                    }
                }
            }
        }
        keys
    }
}

/// Encodes the first `size` bytes of a chunk (48, 32, 16 or 0). The remaining output is
/// unspecified.
#[target_feature(enable = "avx2")]
#[inline]
fn base64(chunk: &mut [u8; TEXT], size: usize, text: &mut [u8; TEXT]) {
    if size < CHUNK {
        chunk[size..][..BLOCK].fill(0);
    }
    for (half, text) in text.as_chunks_mut::<32>().0.iter_mut().enumerate() {
        let start = half * 24;
        let (Some(low), Some(high)) =
            (chunk[start..].first_chunk(), chunk[start + 12..].first_chunk())
        else {
            continue;
        };
        store_wide(text, base64_wide(_mm256_set_m128i(load(high), load(low))));
    }
    // Whole triples end without padding.
    match size {
        16 => text[22..24].fill(b'='),
        32 => text[43] = b'=',
        _ => {}
    }
}

/// Twelve bytes at the beginning of each half become sixteen characters.
#[target_feature(enable = "avx2")]
fn base64_wide(bytes: __m256i) -> __m256i {
    // Each triple is spread over four bytes, then its four groups of six bits are shifted into place by
    // multiplications.
    let spread = _mm_set_epi8(10, 11, 9, 10, 7, 8, 6, 7, 4, 5, 3, 4, 1, 2, 0, 1);
    let triples = _mm256_shuffle_epi8(bytes, _mm256_broadcastsi128_si256(spread));
    let odd = _mm256_and_si256(triples, _mm256_set1_epi32(0x0fc0_fc00));
    let even = _mm256_and_si256(triples, _mm256_set1_epi32(0x003f_03f0));
    let groups = _mm256_or_si256(
        _mm256_mulhi_epu16(odd, _mm256_set1_epi32(0x0400_0040)),
        _mm256_mullo_epi16(even, _mm256_set1_epi32(0x0100_0010)),
    );
    // Each group's ASCII offset depends on its range: upper case, lower case, digits, `+`, `/`.
    let offsets = _mm_setr_epi8(71, -4, -4, -4, -4, -4, -4, -4, -4, -4, -4, -19, -16, 65, 0, 0);
    let range = _mm256_subs_epu8(groups, _mm256_set1_epi8(51));
    let capitals = _mm256_cmpgt_epi8(_mm256_set1_epi8(26), groups);
    let range = _mm256_or_si256(range, _mm256_and_si256(capitals, _mm256_set1_epi8(13)));
    _mm256_add_epi8(groups, _mm256_shuffle_epi8(_mm256_broadcastsi128_si256(offsets), range))
}

/// Sixteen parallel MD5 states.
struct Digests {
    state: [Word; 4],
}

/// `floor(2^32 * abs(sin(n)))` for `n` from 1 to 64 (RFC 1321).
const SINES: [u32; 64] = [
    0xd76a_a478,
    0xe8c7_b756,
    0x2420_70db,
    0xc1bd_ceee,
    0xf57c_0faf,
    0x4787_c62a,
    0xa830_4613,
    0xfd46_9501,
    0x6980_98d8,
    0x8b44_f7af,
    0xffff_5bb1,
    0x895c_d7be,
    0x6b90_1122,
    0xfd98_7193,
    0xa679_438e,
    0x49b4_0821,
    0xf61e_2562,
    0xc040_b340,
    0x265e_5a51,
    0xe9b6_c7aa,
    0xd62f_105d,
    0x0244_1453,
    0xd8a1_e681,
    0xe7d3_fbc8,
    0x21e1_cde6,
    0xc337_07d6,
    0xf4d5_0d87,
    0x455a_14ed,
    0xa9e3_e905,
    0xfcef_a3f8,
    0x676f_02d9,
    0x8d2a_4c8a,
    0xfffa_3942,
    0x8771_f681,
    0x6d9d_6122,
    0xfde5_380c,
    0xa4be_ea44,
    0x4bde_cfa9,
    0xf6bb_4b60,
    0xbebf_bc70,
    0x289b_7ec6,
    0xeaa1_27fa,
    0xd4ef_3085,
    0x0488_1d05,
    0xd9d4_d039,
    0xe6db_99e5,
    0x1fa2_7cf8,
    0xc4ac_5665,
    0xf429_2244,
    0x432a_ff97,
    0xab94_23a7,
    0xfc93_a039,
    0x655b_59c3,
    0x8f0c_cc92,
    0xffef_f47d,
    0x8584_5dd1,
    0x6fa8_7e4f,
    0xfe2c_e6e0,
    0xa301_4314,
    0x4e08_11a1,
    0xf753_7e82,
    0xbd3a_f235,
    0x2ad7_d2bb,
    0xeb86_d391,
];

/// One MD5 round of four times four steps, given its mixing function, word order and rotations.
macro_rules! round {
    ($mix:ident, $number:literal, $words:ident, ($a:ident $b:ident $c:ident $d:ident),
     $first:literal + $next:literal, $s0:literal $s1:literal $s2:literal $s3:literal) => {
        for four in 0..4 {
            let step = |n: usize| {
                let n = four * 4 + n;
                ($words[($first + $next * n) % 16], SINES[$number * 16 + n])
            };
            $a = turn::<$s0, { 32 - $s0 }>($a, $b, $mix($b, $c, $d), step(0));
            $d = turn::<$s1, { 32 - $s1 }>($d, $a, $mix($a, $b, $c), step(1));
            $c = turn::<$s2, { 32 - $s2 }>($c, $d, $mix($d, $a, $b), step(2));
            $b = turn::<$s3, { 32 - $s3 }>($b, $c, $mix($c, $d, $a), step(3));
        }
    };
}

impl Digests {
    #[target_feature(enable = "avx2")]
    fn new() -> Self {
        let start = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476_u32];
        let mut state = [[_mm256_setzero_si256(); 2]; 4];
        for (word, start) in state.iter_mut().zip(start) {
            *word = [_mm256_set1_epi32(start.cast_signed()); 2];
        }
        Self { state }
    }

    #[target_feature(enable = "avx2")]
    fn update(&mut self, texts: &Texts) {
        let words = words_of(texts);
        let [mut a, mut b, mut c, mut d] = self.state;
        round!(choose, 0, words, (a b c d), 0 + 1, 7 12 17 22);
        round!(choose_back, 1, words, (a b c d), 1 + 5, 5 9 14 20);
        round!(parity, 2, words, (a b c d), 5 + 3, 4 11 16 23);
        round!(spread, 3, words, (a b c d), 0 + 7, 6 10 15 21);
        for (word, new) in self.state.iter_mut().zip([a, b, c, d]) {
            *word = [_mm256_add_epi32(word[0], new[0]), _mm256_add_epi32(word[1], new[1])];
        }
    }

    #[target_feature(enable = "avx2")]
    fn read(&self) -> [[u8; BLOCK]; LANES] {
        let mut digests = [[0; BLOCK]; LANES];
        for (place, word) in self.state.iter().enumerate() {
            for (half, word) in word.iter().enumerate() {
                let mut bytes = [0; 32];
                store_wide(&mut bytes, *word);
                for (lane, bytes) in bytes.as_chunks::<4>().0.iter().enumerate() {
                    digests[half * WIDTH + lane][place * 4..][..4].copy_from_slice(bytes);
                }
            }
        }
        digests
    }
}

/// One step of MD5.
#[target_feature(enable = "avx2")]
#[inline]
fn turn<const LEFT: i32, const RIGHT: i32>(
    a: Word,
    b: Word,
    mixed: Word,
    (word, sine): (Word, u32),
) -> Word {
    let sine = _mm256_set1_epi32(sine.cast_signed());
    let mut next = b;
    for half in 0..2 {
        let sum = _mm256_add_epi32(
            _mm256_add_epi32(a[half], _mm256_add_epi32(word[half], sine)),
            mixed[half],
        );
        let rotated =
            _mm256_or_si256(_mm256_slli_epi32::<LEFT>(sum), _mm256_srli_epi32::<RIGHT>(sum));
        next[half] = _mm256_add_epi32(b[half], rotated);
    }
    next
}

/// The bits of `c` where `b` is set, those of `d` elsewhere.
#[target_feature(enable = "avx2")]
#[inline]
fn choose(b: Word, c: Word, d: Word) -> Word {
    let mut mixed = b;
    for half in 0..2 {
        let differs = _mm256_and_si256(b[half], _mm256_xor_si256(c[half], d[half]));
        mixed[half] = _mm256_xor_si256(d[half], differs);
    }
    mixed
}

/// Like `choose`, with `d` as the selector.
#[target_feature(enable = "avx2")]
#[inline]
fn choose_back(b: Word, c: Word, d: Word) -> Word {
    choose(d, b, c)
}

#[target_feature(enable = "avx2")]
#[inline]
fn parity(b: Word, c: Word, d: Word) -> Word {
    let mut mixed = b;
    for half in 0..2 {
        mixed[half] = _mm256_xor_si256(b[half], _mm256_xor_si256(c[half], d[half]));
    }
    mixed
}

#[target_feature(enable = "avx2")]
#[inline]
fn spread(b: Word, c: Word, d: Word) -> Word {
    let mut mixed = b;
    let ones = _mm256_set1_epi32(-1);
    for half in 0..2 {
        let either = _mm256_or_si256(b[half], _mm256_xor_si256(d[half], ones));
        mixed[half] = _mm256_xor_si256(c[half], either);
    }
    mixed
}

/// Transposes the lanes' blocks into sixteen word vectors.
#[target_feature(enable = "avx2")]
#[inline]
fn words_of(texts: &Texts) -> [Word; 16] {
    let mut words = [[_mm256_setzero_si256(); 2]; 16];
    for half in 0..2 {
        for part in 0..2 {
            let mut rows = [_mm256_setzero_si256(); WIDTH];
            for (row, text) in rows.iter_mut().zip(&texts[half * WIDTH..]) {
                *row = load_wide(&text.as_chunks().0[part]);
            }
            for (word, lanes) in words[part * WIDTH..].iter_mut().zip(transpose(rows)) {
                word[half] = lanes;
            }
        }
    }
    words
}

/// Eight rows of eight words become eight columns.
#[target_feature(enable = "avx2")]
#[inline]
fn transpose(rows: [__m256i; WIDTH]) -> [__m256i; WIDTH] {
    let mut pairs = rows;
    for n in 0..4 {
        pairs[n * 2] = _mm256_unpacklo_epi32(rows[n * 2], rows[n * 2 + 1]);
        pairs[n * 2 + 1] = _mm256_unpackhi_epi32(rows[n * 2], rows[n * 2 + 1]);
    }
    let mut fours = pairs;
    for n in 0..2 {
        for side in 0..2 {
            let (a, b) = (pairs[n * 4 + side], pairs[n * 4 + side + 2]);
            fours[n * 4 + side * 2] = _mm256_unpacklo_epi64(a, b);
            fours[n * 4 + side * 2 + 1] = _mm256_unpackhi_epi64(a, b);
        }
    }
    let mut columns = fours;
    for n in 0..4 {
        columns[n] = _mm256_permute2x128_si256::<0x20>(fours[n], fours[n + 4]);
        columns[n + 4] = _mm256_permute2x128_si256::<0x31>(fours[n], fours[n + 4]);
    }
    columns
}

#[expect(unsafe_code, reason = "vector loads and stores take raw pointers")]
mod memory {
    use super::{
        __m128i, __m256i, _mm_loadu_si128, _mm_storeu_si128, _mm256_loadu_si256,
        _mm256_storeu_si256,
    };

    #[inline]
    pub(super) fn load(bytes: &[u8; 16]) -> __m128i {
        // SAFETY: the reference is valid for 16 bytes, and the load is unaligned.
        unsafe { _mm_loadu_si128(bytes.as_ptr().cast()) }
    }

    #[inline]
    pub(super) fn store(bytes: &mut [u8; 16], vector: __m128i) {
        // SAFETY: the reference is valid for 16 bytes, and the store is unaligned.
        unsafe { _mm_storeu_si128(bytes.as_mut_ptr().cast(), vector) };
    }

    #[target_feature(enable = "avx2")]
    #[inline]
    pub(super) fn load_wide(bytes: &[u8; 32]) -> __m256i {
        // SAFETY: the reference is valid for 32 bytes, and the load is unaligned.
        unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) }
    }

    #[target_feature(enable = "avx2")]
    #[inline]
    pub(super) fn store_wide(bytes: &mut [u8; 32], vector: __m256i) {
        // SAFETY: the reference is valid for 32 bytes, and the store is unaligned.
        unsafe { _mm256_storeu_si256(bytes.as_mut_ptr().cast(), vector) };
    }
}
use memory::{load, load_wide, store, store_wide};
