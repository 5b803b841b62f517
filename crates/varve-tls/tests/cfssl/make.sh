#!/bin/sh
# Creates the certificates in this directory with CFSSL 1.6.5, as described in docs/security.md. Only the public parts are kept:
# the keys are in a temporary directory.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

cfssl gencert -initca "$here/ca-csr.json" | cfssljson -bare ca
sign="cfssl gencert -ca ca.pem -ca-key ca-key.pem -config $here/ca-config.json"
$sign -profile peer "$here/server-csr.json" | cfssljson -bare node-1
$sign -profile server -hostname localhost,127.0.0.1 "$here/server-csr.json" | cfssljson -bare server
$sign -profile client "$here/client-csr.json" | cfssljson -bare root
# An organisation in the subject, and an RSA key.
cat > rsa-csr.json <<'JSON'
{ "CN": "root", "key": { "algo": "rsa", "size": 2048 }, "hosts": [""],
  "names": [{ "C": "CA", "L": "ON", "ST": "Toronto", "O": "My Company", "OU": "Distributed Services" }] }
JSON
$sign -profile client rsa-csr.json | cfssljson -bare root-rsa
# A list that revokes root's certificate. CFSSL expects decimal serial numbers, and writes the list without PEM headers.
python3 -c "print(int('$(openssl x509 -in root.pem -noout -serial | sed 's/serial=//')', 16))" > serials
{
    echo '-----BEGIN X509 CRL-----'
    cfssl gencrl serials ca.pem ca-key.pem | fold -w 64
    echo
    echo '-----END X509 CRL-----'
} | sed '/^$/d' > crl.pem

for name in ca node-1 server root root-rsa crl; do cp "$name.pem" "$here/$name.pem"; done
