// The pages that are downloaded together, when the first of them is opened.

export { Builds } from "./builds/Builds";
export { ImagePage } from "./image/ImagePage";
export { Repositories } from "./repositories/Repositories";
export { RepositoryPage } from "./repositories/RepositoryPage";
export { Vulnerabilities } from "./scanning/Vulnerabilities";
export { VulnerabilityPage } from "./scanning/VulnerabilityPage";
export { Policies } from "./trust/Policies";
