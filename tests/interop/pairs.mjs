// "Source authentication" and "Encryption" in docs/reference/protocol.md: the keys that two nodes have in common.
import {
  createCipheriv, createDecipheriv, createHash, createHmac, createPrivateKey, createPublicKey,
  diffieHellman, hkdfSync, randomBytes
} from 'node:crypto'
import { peerIdFromString } from '@libp2p/peer-id'
import { pack } from './wire.mjs'

const DOMAIN = Buffer.from('meshd/packet/1\n')
const NONCE_BYTES = 15
const TAG_BYTES = 16
const P = 2n ** 255n - 19n
// What stands before 32 bytes of an X25519 key in PKCS 8 and SPKI (RFC 8410).
const SECRET = Buffer.from('302e020100300506032b656e04220420', 'hex')
const PUBLIC = Buffer.from('302a300506032b656e032100', 'hex')

function power (base, exponent) {
  let result = 1n
  for (let left = exponent; left > 0n; left >>= 1n) {
    if (left & 1n) result = result * base % P
    base = base * base % P
  }
  return result
}

// A point of Ed25519 as one of X25519; both have the low byte first.
function montgomery (key) {
  const y = BigInt(`0x${Buffer.from(key).reverse().toString('hex')}`) & (2n ** 255n - 1n)
  const u = (1n + y) * power((1n - y + P) % P, P - 2n) % P
  return Buffer.from(u.toString(16).padStart(64, '0'), 'hex').reverse()
}

// The codes of packets between the node of this key and others.
export class Pairs {
  #keys = new Map()
  #secret

  constructor (key) {
    const scalar = createHash('sha512').update(key.raw.subarray(0, 32)).digest().subarray(0, 32)
    const der = Buffer.concat([SECRET, scalar])
    this.#secret = createPrivateKey({ key: der, format: 'der', type: 'pkcs8' })
  }

  mac (node, head, payload) {
    const key = this.#keyWith(node)
    const options = { authTagLength: 16 }
    const cipher = createCipheriv('chacha20-poly1305', key.subarray(32), Buffer.alloc(12), options)
    cipher.setAAD(Buffer.concat([DOMAIN, pack(head), payload]), { plaintextLength: 0 }).final()
    const code = createHmac('sha256', key.subarray(0, 32)).update(cipher.getAuthTag())
    return code.digest().subarray(0, 16)
  }

  encrypt (source, destination, head, payload) {
    const nonce = randomBytes(NONCE_BYTES)
    const key = this.#packetKey(destination, source, destination, nonce)
    const cipher = createCipheriv('aes-256-gcm', key, nonce.subarray(0, 12))
    cipher.setAAD(Buffer.concat([DOMAIN, pack(head)]))
    return { nonce, sealed: Buffer.concat([cipher.update(payload), cipher.final(), cipher.getAuthTag()]) }
  }

  // The payload of a packet for this node, or null if the packet is forged.
  open (source, destination, head, sealed, mac) {
    if (mac.length !== NONCE_BYTES) return this.mac(source, head, sealed).equals(mac) ? sealed : null
    const key = this.#packetKey(source, source, destination, mac)
    const cipher = createDecipheriv('aes-256-gcm', key, mac.subarray(0, 12))
    cipher.setAAD(Buffer.concat([DOMAIN, pack(head)])).setAuthTag(sealed.subarray(-TAG_BYTES))
    try {
      return Buffer.concat([cipher.update(sealed.subarray(0, -TAG_BYTES)), cipher.final()])
    } catch {
      return null
    }
  }

  #packetKey (other, source, destination, nonce) {
    const info = `meshd/payload/1\n${source}\n${destination}`
    const key = Buffer.from(hkdfSync('sha256', this.#sharedWith(other), '', info, 32))
    return createHmac('sha256', key).update(nonce).digest()
  }

  #keyWith (node) {
    return Buffer.from(hkdfSync('sha256', this.#sharedWith(node), '', DOMAIN, 64))
  }

  #sharedWith (node) {
    if (!this.#keys.has(node)) {
      const der = Buffer.concat([PUBLIC, montgomery(peerIdFromString(node).publicKey.raw)])
      const publicKey = createPublicKey({ key: der, format: 'der', type: 'spki' })
      this.#keys.set(node, diffieHellman({ privateKey: this.#secret, publicKey }))
    }
    return this.#keys.get(node)
  }
}
