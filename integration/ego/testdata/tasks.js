// Five ordinary tasks. Each returns a checksum, which must be the same in every engine.
const orders = () =>
  Array.from({ length: 1000 }, (_, i) => ({ id: i, customer: `customer-${i % 97}`, cents: (i * 7919) % 100000, tags: ["new", "paid"] }));

export function json() {
  return JSON.parse(JSON.stringify(orders())).reduce((sum, order) => sum + order.cents, 0);
}

export function sort() {
  const numbers = Array.from({ length: 4000 }, (_, i) => (i * 7919) % 10007);
  return numbers.sort((a, b) => a - b)[2000];
}

export function regexp() {
  const text = Array.from({ length: 600 }, (_, i) => `order ${i} went to user${i}@example.org on 2024-05-${10 + (i % 20)}`).join("\n");
  return text.match(/\w+@\w+\.org/g).length + text.replace(/(\d{4})-(\d\d)-(\d\d)/g, "$3.$2.$1").indexOf("29.05.2024");
}

export function strings() {
  const counts = new Map();
  for (let i = 0; i < 1000; i++) {
    for (const word of `  The Quick brown Fox ${i % 50} `.trim().toLowerCase().split(" ")) counts.set(word, (counts.get(word) ?? 0) + 1);
  }
  return [...counts].map(([word, n]) => word.padEnd(8) + n).join("\n").length;
}

export function numeric() {
  let sum = 0;
  for (let i = 1; i <= 50000; i++) sum += Math.sqrt(i) / (1 + (i % 7));
  return Math.round(sum);
}
