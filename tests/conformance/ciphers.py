"""X25519 (RFC 7748) and AES-128-CBC (FIPS 197) for test clients, so that `./test.sh` needs no Python package.

Neither runs in constant time. Every binary scenario checks them against the server's libraries.
"""
import struct

PRIME = 2**255 - 19
BASE_POINT = (9).to_bytes(32, "little")


def x25519(private: bytes, public: bytes = BASE_POINT) -> bytes:
    """The shared secret or, without `public`, the public key."""
    if len(public) != 32:
        raise ValueError("an X25519 key has 32 bytes")
    scalar = int.from_bytes(private, "little") & (2**254 - 8) | 2**254
    u = int.from_bytes(public, "little") % 2**255
    ladder = [(1, 0), (u, 1)]
    for position in reversed(range(255)):
        bit = scalar >> position & 1
        (x, z), (other_x, other_z) = ladder[bit], ladder[1 - bit]
        plus, minus = (x + z) ** 2 % PRIME, (x - z) ** 2 % PRIME
        ladder[bit] = plus * minus % PRIME, (plus - minus) * (plus + 121665 * (plus - minus)) % PRIME
        ladder[1 - bit] = (x * other_x - z * other_z) ** 2 % PRIME, u * (x * other_z - z * other_x) ** 2 % PRIME
    x, z = ladder[0]
    return (x * pow(z, -1, PRIME) % PRIME).to_bytes(32, "little")


def multiply(a: int, b: int) -> int:
    """The product in AES's field."""
    return 0 if b == 0 else (a if b & 1 else 0) ^ multiply(a << 1 ^ (0x11B if a & 128 else 0), b >> 1)


def substitution_box() -> bytes:
    powers, box = [1], bytearray([0x63] * 256)
    for _ in range(254):
        powers.append(multiply(powers[-1], 3))
    for exponent, value in enumerate(powers):
        inverse = powers[-exponent]
        spread = inverse ^ inverse << 1 ^ inverse << 2 ^ inverse << 3 ^ inverse << 4
        box[value] ^= (spread ^ spread >> 8) & 255
    return bytes(box)


def round_tables(box: bytes, shift: int, factors: tuple[int, ...]) -> list[list[int]]:
    """What each value of each byte contributes to the state after SubBytes, ShiftRows and MixColumns."""
    products = [bytes(multiply(value, factor) for factor in factors) for value in box]
    return [
        [int.from_bytes(column[-row:] + column[:-row], "little") << 32 * ((index - shift * row) % 4) for column in products]
        for index in range(4)
        for row in range(4)
    ]


def run_rounds(state: int, rounds: list[list[list[int]]], keys: list[int]) -> int:
    state ^= keys[0]
    for index, tables in enumerate(rounds, 1):
        values, state = state.to_bytes(16, "little"), keys[index]
        for contribution in map(list.__getitem__, tables, values):
            state ^= contribution
    return state


BOX = substitution_box()
INVERSE_BOX = bytes(map(BOX.index, range(256)))
MIX, UNMIX, NO_MIX = (2, 1, 1, 3), (14, 9, 13, 11), (1, 0, 0, 0)
ENCRYPT = [round_tables(BOX, 1, MIX)] * 9 + [round_tables(BOX, 1, NO_MIX)]
DECRYPT = [round_tables(INVERSE_BOX, -1, UNMIX)] * 9 + [round_tables(INVERSE_BOX, -1, NO_MIX)]
UNMIX_KEY = [round_tables(bytes(range(256)), 0, UNMIX)]


def blocks(data: bytes) -> list[int]:
    return [low | high << 64 for low, high in struct.iter_unpack("<QQ", data)]


class AesCbc:
    """Uses PKCS #7 padding."""

    def __init__(self, key: bytes, iv: bytes) -> None:
        schedule = bytearray(key)
        for index in range(40):
            word = schedule[-4:]
            if index % 4 == 0:
                word = (word[1:] + word[:1]).translate(BOX)
                word[0] ^= multiply(1, 1 << index // 4)
            for value in word:
                schedule.append(schedule[-16] ^ value)
        (self.iv,), self.keys = blocks(iv), blocks(bytes(schedule))
        self.inverse_keys = [self.keys[10], *(run_rounds(each, UNMIX_KEY, [0, 0]) for each in self.keys[9:0:-1]), self.keys[0]]

    def encrypt(self, plain: bytes) -> bytes:
        padding, previous, output = 16 - len(plain) % 16, self.iv, bytearray()
        for block in blocks(plain + bytes([padding] * padding)):
            previous = run_rounds(block ^ previous, ENCRYPT, self.keys)
            output += previous.to_bytes(16, "little")
        return bytes(output)

    def decrypt(self, encrypted: bytes) -> bytes:
        previous, output = self.iv, bytearray()
        for block in blocks(encrypted):
            output += (run_rounds(block, DECRYPT, self.inverse_keys) ^ previous).to_bytes(16, "little")
            previous = block
        padding = output[-1]
        if not 1 <= padding <= 16 or not output.endswith(bytes([padding] * padding)):
            raise ValueError("invalid padding")
        return bytes(output[:-padding])
