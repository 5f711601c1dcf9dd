// The choice of a namespace, which all data tools share.

import { chooseNamespace, chosenNamespace, permissions } from "../store.js";
import { select } from "../widgets.js";

export function namespacePicker() {
  const { namespaces } = permissions.data;
  if (namespaces.length === 0) return null;
  return select("Namespace", namespaces, chosenNamespace(), chooseNamespace);
}
