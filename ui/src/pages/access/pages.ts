// The pages that are downloaded together, when the first of them is opened.

export { Audit } from "./audit/Audit";
export { CollectionPage } from "./collections/CollectionPage";
export { Collections } from "./collections/Collections";
export { Grants } from "./grants/Grants";
export { Profile } from "./profile/Profile";
export { RolePage } from "./roles/RolePage";
export { Roles } from "./roles/Roles";
export { TeamPage } from "./teams/TeamPage";
export { Teams } from "./teams/Teams";
export { UserPage } from "./users/UserPage";
export { Users } from "./users/Users";
