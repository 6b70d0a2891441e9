//! The pieces of one peer, and which of them it offers next.

/// A set of pieces, as a bitmap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PieceSet(pub(crate) Vec<u8>);

impl PieceSet {
    /// Returns whether `piece` is in the set.
    pub fn contains(&self, piece: u32) -> bool {
        self.0.get(piece as usize / 8).is_some_and(|byte| byte & (1 << (piece % 8)) != 0)
    }

    fn set(&mut self, piece: u32, is_in: bool) {
        let byte = &mut self.0[piece as usize / 8];
        *byte = *byte & !(1 << (piece % 8)) | u8::from(is_in) << (piece % 8);
    }
}

/// What one peer has, awaits and has sent. A piece is missing, awaited on one lane, or stored.
#[derive(Clone, Debug)]
pub struct Pieces {
    stored: PieceSet,
    /// The pieces that are stored or awaited.
    known: PieceSet,
    /// How often each piece was offered and not declined.
    sent: Vec<u32>,
    missing: u32,
    /// The piece that wins a tie. Peers differ in it, so that they offer different pieces.
    first: u32,
}

impl Pieces {
    /// Starts without any of the `count` pieces.
    pub fn new(count: u32, seed: u64) -> Self {
        let none = PieceSet(vec![0; count.div_ceil(8) as usize]);
        let first = (seed % u64::from(count.max(1))) as u32;
        Self {
            stored: none.clone(),
            known: none,
            sent: vec![0; count as usize],
            missing: count,
            first,
        }
    }

    /// Returns the pieces that no server should offer to this peer.
    pub const fn known(&self) -> &PieceSet {
        &self.known
    }

    /// Returns whether all pieces are stored.
    pub const fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Returns the first piece that is not stored.
    pub fn first_missing(&self) -> Option<u32> {
        (0..self.count()).find(|piece| !self.stored.contains(*piece))
    }

    /// Chooses the stored piece that this peer has sent least, among those not `known`.
    pub fn offer(&mut self, known: &PieceSet) -> Option<u32> {
        let pieces = (self.first..self.count()).chain(0..self.first);
        let useful = pieces.filter(|it| self.stored.contains(*it) && !known.contains(*it));
        let piece = useful.min_by_key(|it| self.sent[*it as usize])?;
        self.sent[piece as usize] = self.sent[piece as usize].saturating_add(1);
        Some(piece)
    }

    /// Takes back an offer that was declined, or whose connection has failed.
    pub fn withdraw(&mut self, piece: u32) {
        self.sent[piece as usize] = self.sent[piece as usize].saturating_sub(1);
    }

    /// Returns whether to accept an offer. If so, the piece is awaited.
    pub fn accept(&mut self, piece: u32) -> bool {
        let is_missing = piece < self.count() && !self.known.contains(piece);
        if is_missing {
            self.known.set(piece, true);
        }
        is_missing
    }

    /// Makes an awaited piece missing again. A stored one stays.
    pub fn abandon(&mut self, piece: u32) {
        self.known.set(piece, self.stored.contains(piece));
    }

    /// Notes that a piece is verified and written.
    pub fn store(&mut self, piece: u32) {
        self.missing -= u32::from(!self.stored.contains(piece));
        self.stored.set(piece, true);
        self.known.set(piece, true);
    }

    const fn count(&self) -> u32 {
        self.sent.len() as u32
    }
}

#[test]
fn each_piece_goes_out_once_before_any_repeats() {
    let mut source = Pieces::new(3, 1);
    let mut receiver = Pieces::new(3, 0);
    assert_eq!(source.offer(receiver.known()), None);
    (0..3).for_each(|piece| source.store(piece));
    assert_eq!([(); 4].map(|()| source.offer(receiver.known())), [1, 2, 0, 1].map(Some));
    assert_eq!([2, 2, 3].map(|piece| receiver.accept(piece)), [true, false, false]);
    assert_eq!(source.offer(receiver.known()), Some(0));
    receiver.abandon(2);
    assert_eq!(source.offer(receiver.known()), Some(2));
}
