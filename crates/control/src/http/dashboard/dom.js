// Renders views into the document. Strings only ever become text nodes and attribute values.
// Elements are updated in place, so focus, selection and scroll positions survive a refresh.

/** @typedef {{tag: string, props: Record<string, any>, children: Content[]}} View */
/** @typedef {View | string | number | false | null | undefined | Content[]} Content */

const SVG = "http://www.w3.org/2000/svg";
/** @type {WeakMap<Node, View>} */
const rendered = new WeakMap();

/**
 * Describes an element.
 * @param {string} selector A tag with optional classes, such as `p.muted`.
 * @param {Record<string, any>} props Attributes, `on…` handlers, and `style` as an object. An
 *   element whose `id` or `key` changes is replaced instead of updated.
 * @param {Content[]} children
 * @returns {View}
 */
export function h(selector, props = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  const names = [...classes, props.class].filter(Boolean).join(" ");
  return { tag, props: { ...props, class: names || null }, children };
}

/**
 * Makes the children of `parent` match `content`.
 * @param {Element} parent
 * @param {Content} content
 */
export function render(parent, content) {
  let node = parent.firstChild;
  for (const view of [content].flat(Infinity)) {
    const next = node?.nextSibling;
    const updated = view?.tag ? updateElement(parent, node, view) : updateText(node, view);
    if (!node) parent.append(updated);
    else if (updated !== node) node.replaceWith(updated);
    node = next;
  }
  while (node?.nextSibling) node.nextSibling.remove();
  node?.remove();
}

/**
 * Caches the last result of `compute` for as long as its arguments are identical.
 * @template {Function} F
 * @param {F} compute
 * @returns {F}
 */
export function memoize(compute) {
  let last;
  return (...args) => {
    if (!last || args.some((arg, idx) => arg !== last.args[idx])) {
      last = { args, result: compute(...args) };
    }
    return last.result;
  };
}

// Absent content becomes empty text, which keeps its siblings in their positions.
function updateText(node, value) {
  const text = value === false ? "" : String(value ?? "");
  if (!(node instanceof Text)) return new Text(text);
  if (node.data !== text) node.data = text;
  return node;
}

function updateElement(parent, node, view) {
  const previous = rendered.get(node);
  if (previous === view) return node;
  const isReused =
    previous?.tag === view.tag &&
    previous.props.id === view.props.id &&
    previous.props.key === view.props.key;
  const namespace = view.tag === "svg" ? SVG : parent.namespaceURI;
  const element = isReused ? node : document.createElementNS(namespace, view.tag);
  const before = isReused ? previous.props : {};
  render(element, view.children);
  for (const name of Object.keys({ ...before, ...view.props })) {
    // Typing changes a value without a render.
    const current = name === "value" ? element.value : before[name];
    if (current !== view.props[name]) setProp(element, name, view.props[name], before[name]);
  }
  rendered.set(element, view);
  return element;
}

function setProp(element, name, value, before) {
  if (name === "key") return;
  if (name === "style") {
    for (const property of Object.keys({ ...before, ...value })) {
      element.style.setProperty(property, value?.[property] ?? "");
    }
  } else if (name.startsWith("on") || name === "value") {
    element[name] = value ?? null;
  } else if (value == null || (value === false && !name.startsWith("aria-"))) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value);
  }
}
